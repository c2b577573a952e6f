"""Tests the workers of all languages. scripts/test-hold prepares and runs this."""

import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

HERE = Path(__file__).resolve().parent
WORKERS = {
    "Python": [sys.executable, f"{HERE}/worker.py"],
    "Node": ["node", f"{HERE}/worker.js"],
    "Go": [f"{HERE}/worker"],
}
DEADLINE_SECONDS = 30


class Site:
    """A directory with a store of its own. `cleanup` ends its workers."""

    def __init__(self, language: str, cleanup: ExitStack) -> None:
        self.command = WORKERS[language]
        self.cleanup = cleanup
        directory = TemporaryDirectory(ignore_cleanup_errors=True)
        self.path = Path(cleanup.enter_context(directory))
        self.env = {
            "PATH": f"{HERE}/bin:{os.environ['PATH']}",
            "REDSYNC_NODES": f"sqlite://{self.path}/locks.db",
        }

    def start(self, name: str = "job") -> subprocess.Popen[str]:
        with (self.path / "log").open("a") as log:
            worker = subprocess.Popen(
                [*self.command, name],
                cwd=self.path,
                env=self.env,
                stdout=log,
                stderr=subprocess.PIPE,
                text=True,
            )
        self.cleanup.enter_context(worker)
        self.cleanup.callback(worker.kill)
        return worker

    def holder(self) -> subprocess.Popen[str]:
        before = self.log()
        worker = self.start()
        wait_until(lambda: self.log() != before)
        return worker

    def log(self) -> list[str]:
        log = self.path / "log"
        return log.read_text().split() if log.exists() else []

    def redsync(self, *words: str) -> bytes:
        return subprocess.check_output(["redsync", *words], env=self.env)

    def status(self, member: str) -> str:
        return str(json.loads(self.redsync("status", "--json", "job"))[member])


def workers_take_turns_with_growing_fences(site: Site) -> None:
    workers = [site.holder(), site.start()]
    wait_until(lambda: site.status("waiting") == "1")
    assert site.log() == [site.status("fence")]
    (site.path / "done").touch()
    assert [worker.wait(DEADLINE_SECONDS) for worker in workers] == [0, 0]
    assert site.log()[1::2] == ["finished", "finished"]
    assert int(site.log()[0]) < int(site.log()[2])


def a_killed_holder_releases_the_lock(site: Site) -> None:
    worker = site.holder()
    worker.kill()
    errors_at_end(worker)
    assert site.status("state") == "free"


def a_killed_waiter_leaves_the_queue(site: Site) -> None:
    site.holder()
    waiter = site.start()
    wait_until(lambda: site.status("waiting") == "1")
    waiter.kill()
    assert "stdin closed" in errors_at_end(waiter)
    wait_until(lambda: site.status("waiting") == "0")


def the_work_stops_in_time_if_redsync_is_killed(site: Site) -> None:
    worker = site.holder()
    os.kill(int(site.status("owner").rpartition(":")[2]), signal.SIGKILL)
    assert worker.wait(DEADLINE_SECONDS) != 0
    assert (site.log()[1], site.status("state")) == ("stopped", "held")
    site.holder()


def the_work_stops_if_the_lock_is_lost(site: Site) -> None:
    worker = site.holder()
    site.redsync("unlock", "-q", "--force", "--yes", "job")
    assert "exit status 74" in errors_at_end(worker)
    assert site.log()[1] == "stopped"


def no_work_begins_without_the_lock(site: Site) -> None:
    assert "exit status 64" in errors_at_end(site.start(name=""))
    assert site.log() == []


def no_work_begins_without_nodes(site: Site) -> None:
    del site.env["REDSYNC_NODES"]
    site.env |= {"REDSYNC_NODES_FILE": "none", "XDG_STATE_HOME": str(site.path)}
    assert "has found no nodes" in errors_at_end(site.start())
    assert site.log() == []


def errors_at_end(worker: subprocess.Popen[str]) -> str:
    """Wait for the worker and for its redsync, which has the same stderr."""
    return worker.communicate(timeout=DEADLINE_SECONDS)[1]


def wait_until(has_happened: Callable[[], bool]) -> None:
    deadline = time.monotonic() + DEADLINE_SECONDS
    while not has_happened():
        assert time.monotonic() < deadline, "the event did not come"
        time.sleep(0.02)


def check(language: str) -> None:
    for claim in (
        workers_take_turns_with_growing_fences,
        a_killed_holder_releases_the_lock,
        a_killed_waiter_leaves_the_queue,
        the_work_stops_in_time_if_redsync_is_killed,
        the_work_stops_if_the_lock_is_lost,
        no_work_begins_without_the_lock,
        no_work_begins_without_nodes,
    ):
        verdict = "FAILED"
        try:
            with ExitStack() as cleanup:
                claim(Site(language, cleanup))
            verdict = "ok"
        finally:
            sys.stdout.write(f"{verdict} {language}: {claim.__name__}\n")


if __name__ == "__main__":
    with ThreadPoolExecutor() as pool:
        list(pool.map(check, WORKERS))
