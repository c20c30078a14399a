"""A process that starts test servers quickly, by importing their code once and then forking.

tests/support/launcher.py starts it, with the file descriptor of a socket as the first argument.
If "shardctl" follows, it forks that program instead of servers.
Requests and replies are JSON packets on that socket. When the socket closes, this process exits,
and the kernel kills any servers that are still running.
"""

from __future__ import annotations

import ctypes
import functools
import gc
import importlib
import json
import os
import signal
import socket
import sys
from typing import Any

from actors.system.disk_queue import DiskQueue
from actors.system.process import die_with_parent
from protocol.datatypes import DATA_TYPES
from protocol.settings.cluster_mode import is_cluster_node
from protocol.version import REPORTED
from router import main
from router.acl import users
from router.config import Config
from router.control.lifecycle import upgrade_new, upgrade_old
from router.control.program import Program

PACKET_BYTES_MAX = 1 << 17


def serve(channel: socket.socket) -> dict[str, Any]:
    """Answer requests on `channel` to fork a child, or to poll for a child's exit code.

    Only a forked child returns from this call, and it gets the request that created it. The parent
    exits when `channel` closes.
    """
    while packet := channel.recv(PACKET_BYTES_MAX):
        request = json.loads(packet)
        if "poll" in request:
            pid, status = os.waitpid(request["poll"], os.WNOHANG)
            result = os.waitstatus_to_exitcode(status) if pid else None
        elif (result := os.fork()) == 0:
            return request  # type: ignore[no-any-return]
        channel.send(json.dumps([request["id"], result]).encode())
    os._exit(0)


def become(request: dict[str, Any], parent: int) -> None:
    """Make this forked process look like a newly started program.

    `request` gives its command line, environment, working directory and log file. The process is
    killed when `parent` exits.
    """
    os.setsid()
    die_with_parent(signal.SIGKILL, parent)
    for number, path in (1, request["log"]), (2, request.get("errors", request["log"])):
        with open(path, "ab") as log:
            os.dup2(log.fileno(), number)
    os.chdir(request["directory"])
    vars(upgrade_new)["STARTED_IN"] = vars(upgrade_old)["STARTED_IN"] = os.getcwd()
    os.environ.update(request["environment"])
    if configure := getattr(ctypes.CDLL(None), "faulty_disk_configure", None):
        configure()
    sys.orig_argv = request["command"]
    sys.argv = [main.__file__, *request["command"][3:]]


def preload() -> Program:
    """Do the startup work that is the same for every server, such as importing its code.

    Return the command table and the main functions of the server's child processes.
    """
    program = main.load_program(Config())
    for data_type in DATA_TYPES:
        if not data_type.versions:  # module types must stay unloaded until their first use
            importlib.import_module(data_type.implementation)
    main.pin_program()
    users.Catalog = functools.cache(users.Catalog)
    users.Catalog(program.table)
    main.immortalize(main.Command)
    return program


def load(config: Config) -> Program:
    has_own_table = is_cluster_node(config.values) or config["sentinel-group"] or not REPORTED.is_74
    return main.load_program(config) if has_own_table else standalone


if __name__ == "__main__":
    if sys.argv[2:] == ["shardctl"]:
        importlib.import_module("shardctl.backup.point_in_time")  # the slowest of its lazy imports
        run = functools.partial(importlib.import_module("shardctl.main").main, prog_name="shardctl")
    else:
        standalone = preload()
        run = functools.partial(main.main, load=load)
    gc.collect()
    gc.freeze()
    # The imports fill ASan's quarantine, which every child would copy page by page to recycle it.
    if purge := getattr(ctypes.CDLL(None), "__sanitizer_purge_allocator", None):
        purge()
        # Unlike glibc's, its allocator is not fork-safe: a child can inherit a thread's lock.
        DiskQueue._start = DiskQueue._work
    own_pid = os.getpid()
    with socket.socket(fileno=int(sys.argv[1])) as requests:
        started = serve(requests)
    become(started, own_pid)
    sys.exit(run())
