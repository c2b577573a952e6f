"""Measures uncontended pairs of lock and unlock with redis-py's Lock.

All drivers in bench/peers take the same arguments and print the same JSON line.
One task uses the client without asyncio, because it is faster.
"""

import asyncio
import json
import sys
import time

import redis
import redis.asyncio

EXPIRY = 8


def names_of(task, tasks, names):
    """Yields the names of one task, one after the other, without end."""
    while True:
        for number in range(task, names - names % tasks, tasks):
            yield f"peers:{number}"


def one_task(client, names, seconds):
    """Returns the time of each pair."""
    times, end = [], time.perf_counter() + seconds
    for name in names_of(0, 1, names):
        begun = time.perf_counter()
        if begun >= end:
            return times
        lock = client.lock(name, timeout=EXPIRY)
        lock.acquire()
        lock.release()
        times.append(time.perf_counter() - begun)


async def many_tasks(client, tasks, names, seconds):
    """Returns the time of each pair."""
    times, end = [], time.perf_counter() + seconds

    async def run(task):
        for name in names_of(task, tasks, names):
            begun = time.perf_counter()
            if begun >= end:
                return
            lock = client.lock(name, timeout=EXPIRY)
            await lock.acquire()
            await lock.release()
            times.append(time.perf_counter() - begun)

    await asyncio.gather(*(run(task) for task in range(tasks)))
    return times


def main():
    if len(sys.argv) != 6 or sys.argv[1] != "redis":
        sys.exit("usage: main.py redis TASKS SECONDS NAMES HOST:PORT (one node)")
    tasks, seconds, names = int(sys.argv[2]), float(sys.argv[3]), int(sys.argv[4])
    url = f"redis://{sys.argv[5]}"
    if tasks == 1:
        client = redis.Redis.from_url(url)
        measure = lambda seconds: one_task(client, names, seconds)
    else:
        client, runner = redis.asyncio.Redis.from_url(url), asyncio.Runner()
        measure = lambda seconds: runner.run(many_tasks(client, tasks, names, seconds))
    measure(seconds)  # Warms up.
    begun, spent = time.perf_counter(), time.process_time()
    times = sorted(measure(seconds))
    took, used = time.perf_counter() - begun, time.process_time() - spent

    def quantile(share):
        return times[int(share * (len(times) - 1))] * 1e6

    figures = {
        "pairs": len(times),
        "seconds": took,
        "p50_us": quantile(0.5),
        "p99_us": quantile(0.99),
        "cpu_us": used / len(times) * 1e6,
    }
    print(json.dumps(figures))


if __name__ == "__main__":
    main()
