"""A process that imports the server once, then forks routers for tests/support/launcher.py.

Requests and replies are JSON packets on the socket whose descriptor is the only argument.
It exits when that socket closes, and the kernel then kills the routers that are left.
"""

from __future__ import annotations

import gc
import json
import os
import signal
import socket
import sys
from typing import Any

from actors.system.process import die_with_parent
from router import main
from router.config import Config
from router.control.lifecycle import succession, upgrading

PACKET_BYTES_MAX = 1 << 17


def serve(channel: socket.socket) -> dict[str, Any]:
    """Answer requests. Returns only in a forked child, with the request that started it."""
    while packet := channel.recv(PACKET_BYTES_MAX):
        request = json.loads(packet)
        if "poll" in request:
            pid, status = os.waitpid(request["poll"], os.WNOHANG)
            result = os.waitstatus_to_exitcode(status) if pid else None
        elif (result := os.fork()) == 0:
            return request  # type: ignore[no-any-return]
        channel.send(json.dumps([request["id"], result]).encode())
    os._exit(0)


def become_router(request: dict[str, Any], parent: int) -> None:
    """Give this process the state that executing the request's command line would."""
    os.setsid()
    die_with_parent(signal.SIGKILL, parent)
    with open(request["log"], "ab") as log:
        os.dup2(log.fileno(), 1)
        os.dup2(log.fileno(), 2)
    os.chdir(request["directory"])
    vars(succession)["STARTED_IN"] = vars(upgrading)["STARTED_IN"] = os.getcwd()
    os.environ.update(request["environment"])
    sys.orig_argv = request["command"]
    sys.argv = [main.__file__, *request["command"][3:]]


if __name__ == "__main__":
    main.load_program(Config())
    main.pin_program()
    gc.collect()
    gc.freeze()
    own_pid = os.getpid()
    with socket.socket(fileno=int(sys.argv[1])) as requests:
        started = serve(requests)
    become_router(started, own_pid)
    sys.exit(main.main())
