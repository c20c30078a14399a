"""Forks child processes, and detaches them from the router's loop, signals and descriptors."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import os
import signal
import socket
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from actors.ipc.boot import Boot
from actors.ipc.departures import departures_descriptor
from actors.ipc.unread import UnreadInput
from actors.system.process import die_with_parent, set_name, set_title
from router.common.log import logger
from router.control.supervisor.child import Role
from router.control.supervisor.plan import Plan
from router.control.supervisor.process import ChildProcess

STOP_SIGNALS: Final = frozenset({signal.SIGTERM, signal.SIGINT})


def fork_child(plan: Plan, role: Role, boot: Boot, ends: Sequence[socket.socket]) -> ChildProcess:
    """Fork a worker, a shard or the replicator. Raises OSError.

    `ends` are the child's ends of its socket pairs with the router.
    """
    kept = [end.fileno() for end in (*ends, *boot.listeners)]
    kept += departures_descriptor(boot.rounds), UnreadInput(boot.rounds).descriptor()
    if boot.debts is not None:
        kept.append(boot.debts.fileno())
    main = {
        Role.WORKER: plan.worker_main,
        Role.SHARD: plan.shard_main,
        Role.REPLICATOR: plan.replicator_main,
    }[role]
    assert main is not None
    return fork_process(plan, role.value, boot.index, partial(main, boot), kept)


def fork_process(
    plan: Plan, role: str, index: int, main: Callable[[], None], descriptors: Sequence[int]
) -> ChildProcess:
    """Fork a child process that runs `main`. Raises OSError.

    `role` and `index` make up its name in `ps`. The child keeps `descriptors`, the standard streams
    and `plan.keep_descriptors` open, and closes the router's other descriptors.
    """
    title, parent = plan.title(role, index), os.getpid()
    sentinel, held = os.pipe()
    kept = {0, 1, 2, held, *descriptors, *plan.keep_descriptors}
    signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS)
    try:
        if (pid := os.fork()) == 0:
            code = 1
            try:
                _detach(sentinel, kept)
                die_with_parent(signal.SIGKILL, parent)
                code = _child_main(main, role, index, title)
            finally:
                os._exit(code)
    except OSError:
        os.close(sentinel)
        raise
    finally:
        os.close(held)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, STOP_SIGNALS)
    return ChildProcess(pid, sentinel)


def _detach(sentinel: int, kept: set[int]) -> None:
    """Detach a newly forked child from the router's event loop, signal handlers and descriptors.

    Close all descriptors except those in `kept`. `sentinel` is one of the descriptors to close.
    """
    # Inherited objects must never be finalized: they would close descriptors that were reused.
    gc.freeze()
    # The callers' stack frames keep the router's loop referenced, so it is never finalized here.
    # Its epoll set is shared with the router and must not be touched.
    signal.set_wakeup_fd(-1)
    asyncio.events._set_running_loop(None)
    asyncio.set_event_loop(None)
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)  # Ctrl-C also hits children; the router handles it
    signal.pthread_sigmask(signal.SIG_UNBLOCK, STOP_SIGNALS)
    os.close(sentinel)  # first, because os.listdir needs a free descriptor
    for descriptor in set(map(int, os.listdir("/proc/self/fd"))) - kept:
        with contextlib.suppress(OSError):
            os.close(descriptor)


def _child_main(main: Callable[[], None], role: str, index: int, title: bytes) -> int:
    """Name the process, run its main function, and return the exit code."""
    name = f"{role[0]}{index}" if role in ("worker", "shard") else role[:4]
    set_name(f"shardis-{name}".encode())
    if title:
        set_title(title)
    try:
        main()
    except SystemExit as stop:
        return stop.code if isinstance(stop.code, int) else int(stop.code is not None)
    except BaseException:
        logger.critical("%s %d crashed with an unhandled exception", role, index, exc_info=True)
        return 1
    return 0
