"""Forks a worker or shard, and detaches it from the router's loop, signals and descriptors."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import logging
import os
import signal
import socket
import sys
from collections.abc import Callable, Sequence
from functools import partial
from multiprocessing.context import ForkProcess

from actors.ipc.boot import Boot
from actors.system.process import die_with_parent, set_name, set_title
from router.control.supervisor.child import Role
from router.control.supervisor.plan import Plan

_log = logging.getLogger("shardis")


def fork_child(plan: Plan, role: Role, boot: Boot, ends: Sequence[socket.socket]) -> ForkProcess:
    """Start a process. `ends` are its sockets to the router. Raises OSError."""
    kept = [end.fileno() for end in (*ends, *boot.listeners)]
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
) -> ForkProcess:
    """Run `main` in a child that inherits only these descriptors. Raises OSError."""
    kept = {0, 1, 2, *descriptors, *plan.keep_descriptors}
    # What multiprocessing opens from here on (its sentinel's other end) is not in the list.
    unwanted = [fd for fd in map(int, os.listdir("/proc/self/fd")) if fd not in kept]
    title = plan.title(role, index)
    process = ForkProcess(
        target=_child_main,
        args=(main, role, index, title, os.getpid(), unwanted),
        daemon=True,
    )
    blocked = {signal.SIGTERM, signal.SIGINT}
    signal.pthread_sigmask(signal.SIG_BLOCK, blocked)
    try:
        process.start()
    finally:
        signal.pthread_sigmask(signal.SIG_UNBLOCK, blocked)
    return process


def _child_main(
    main: Callable[[], None],
    role: str,
    index: int,
    title: bytes,
    parent: int,
    unwanted: list[int],
) -> None:
    """The first thing a forked process does: to become independent of the router's state."""
    # The router's loop stays referenced by the frames below this one, so nothing of it is ever
    # finalized here; its epoll set is shared with the router and must not be touched.
    signal.set_wakeup_fd(-1)
    asyncio.events._set_running_loop(None)
    asyncio.set_event_loop(None)
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)  # the router decides; Ctrl-C reaches the group
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGTERM, signal.SIGINT})
    for descriptor in unwanted:
        with contextlib.suppress(OSError):
            os.close(descriptor)
    try:
        die_with_parent(signal.SIGKILL, parent)
    except ProcessLookupError:
        os._exit(1)
    name = f"{role[0]}{index}" if role in ("worker", "shard") else role[:4]
    set_name(f"shardis-{name}".encode())
    if title:
        set_title(title)
    gc.freeze()
    try:
        main()
    except SystemExit:
        raise
    except BaseException:
        _log.critical("%s %d crashed with an unhandled exception", role, index, exc_info=True)
        logging.shutdown()
        sys.exit(1)
