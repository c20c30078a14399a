"""Runs the real router with fake workers and shards, so that it can be tested on its own.

Run this file as a script, with the arguments of shardis-server. A test can then connect to a fake
worker, and send it these lines:

    admin ARG...  Pass the command ARG... to the router, and return its reply.
    last ARG...   Like `admin`, but the worker exits when the router next asks it to finish its
                  running commands.
    topology      Return the worker's copy of the topology, as JSON.
    config NAME   Return the worker's copy of that setting, as JSON.

A command in RESP is treated like `admin`. Any other line returns the worker's index and pid.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import sys
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from actors.ipc.boot import Boot
from actors.ipc.control import ControlLink
from actors.system.process_stats import own_process_stats
from router.control.program import Program
from router.main import main
from router.table import full_table


def worker_main(boot: Boot) -> None:
    asyncio.run(serve(boot))


async def serve(boot: Boot) -> None:
    topology: dict[str, Any] = boot.topology.message()
    config = dict(boot.config)
    stopping = asyncio.Event()
    dying = asyncio.Event()

    def requested(message: dict[str, Any]) -> Any:
        match message["op"]:
            case "settle" if dying.is_set():
                os._exit(1)
            case "topology":
                topology.update(message)
            case "config":
                config.update(message["changes"])
            case "stats":
                return {
                    **own_process_stats(),
                    "connections": boot.page.worker(boot.index, "connections"),
                    "commands": {"ping": [2, 10, 1, 0]},
                    "errors": {"ERR": 2},
                }
            case "shutdown":
                stopping.set()
        return None

    async def client(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        boot.page.connect(boot.index)
        with contextlib.suppress(ConnectionError, asyncio.CancelledError):
            while line := await reader.readline():
                words = line.split()
                if line[:1] == b"*":  # a RESP command, for clients that speak nothing else
                    words = [b"admin"]
                    for _ in range(int(line[1:])):
                        size = int((await reader.readline())[1:])
                        words.append((await reader.readexactly(size + 2))[:-2])
                if words[0] == b"last":
                    dying.set()
                if words[0] in (b"admin", b"last"):
                    request = {"op": "admin", "caller": {"resp": 2}, "args": words[1:]}
                    writer.write((await link.request(request))["reply"])
                elif words[0] == b"topology":
                    writer.write(json.dumps(topology).encode() + b"\n")
                elif words[0] == b"config":
                    writer.write(json.dumps(config[words[1].decode()]).encode() + b"\n")
                else:
                    writer.write(b"worker %d pid %d\n" % (boot.index, os.getpid()))
        boot.page.disconnect(boot.index)
        writer.close()

    link = await ControlLink.connect(boot.control, requested, lambda: os._exit(1))
    for listener in boot.listeners:
        await asyncio.start_server(client, sock=listener.dup())
    await link.request({"op": "ready"})
    await stopping.wait()


def shard_main(boot: Boot) -> None:
    asyncio.run(hold(boot))


async def hold(boot: Boot) -> None:
    stopping = asyncio.Event()

    def requested(message: dict[str, Any]) -> Any:
        match message["op"]:
            case "stats":
                return {
                    **own_process_stats(),
                    "used_memory": 1000,
                    "databases": {0: [3, 1, 50, 1000, 1000]},
                    "hits": 5,
                    "commands": {"ping": [1, 5, 0, 0]},
                }
            case "fence":
                return []
            case "save":
                return {"changes": 0, "keys": 0, "slots": []}
            case "saved":
                return {"error": "there is nothing to save"}
            case "shutdown":
                stopping.set()
        return None

    link = await ControlLink.connect(boot.control, requested, lambda: os._exit(1))
    boot.page.set_shard(boot.index, "used_memory", 1000)
    await link.request({"op": "ready"})
    await stopping.wait()


def load(config: object) -> Program:
    return Program(worker_main, shard_main, full_table())


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:], load))
