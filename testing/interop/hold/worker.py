"""Works under a lock until the file `done` exists, or the lock is lost."""

import sys
import time
from collections.abc import Callable
from pathlib import Path

from locked import locked


def work(fence: int, is_held: Callable[[], bool]) -> None:
    print(fence, flush=True)
    while is_held() and not Path("done").exists():
        time.sleep(0.01)
    print("finished" if is_held() else "stopped", flush=True)


locked(sys.argv[1], work)
