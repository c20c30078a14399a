"""Jobs for RQ's workers. A job that needs the server uses its worker's connection."""

from __future__ import annotations

import os
import time

import rq


def add(left: int, right: int) -> int:
    return left + right


def note(name: str) -> int:
    """Append `name` to the list `marks`, and return the list's new length."""
    connection = rq.get_current_job().connection
    return int(connection.rpush("marks", name))


def fail_until(times: int) -> int:
    """Raise on the first `times - 1` attempts. After that, return the attempt's number."""
    tries = int(rq.get_current_job().connection.incr("tries"))
    if tries < times:
        raise RuntimeError(f"try {tries}")
    return tries


def wait_for(path: str) -> None:
    """Keep the job running until the file `path` exists."""
    while not os.path.exists(path):
        time.sleep(0.02)


def record(folder: str, name: str) -> None:
    """Wait until `folder`/hold does not exist, then append "ran `name`" to `folder`/rq.log."""
    while os.path.exists(f"{folder}/hold"):
        time.sleep(0.02)
    with open(f"{folder}/rq.log", "a") as log:
        log.write(f"ran {name}\n")
