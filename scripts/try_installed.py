"""Smoke-test the installed server and shardctl, using every compiled dependency.

Many dependencies are imported only on first use, so a broken one would not stop the server from
starting. This runs with any Python that has shardis installed, without the source tree.
"""

import os
import socket
import struct
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any, BinaryIO

import shardis

PATIENCE_SECONDS = 120
VECTOR = struct.pack("<2f", 1, 2)
FIELD = "6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2"
CBOR_DUMP = bytes.fromhex("078145e25238df912c040580000000028101000b00c1cb52734e39fef0")
"""The JSON document [1], as Redis 8.8 dumps it."""
SCRIPT = "for i = 1, 20 do redis.call('INCR', 'n' .. i) end return 20"
SEARCH = "FT.SEARCH", "i"
NEAREST = "PARAMS", "2", "q", VECTOR, "NOCONTENT", "DIALECT", "2"

# The dependencies that each group of (command, expected reply) uses.
COMMANDS: dict[str, list[tuple[Sequence[str | bytes], Any]]] = {
    "pyzmq uvloop msgpack": [(["SET", "k", "v"], "OK"), (["GET", "k"], "v")],
    "lupa greenlet": [(["EVAL", SCRIPT, "0"], 20)],
    "orjson google-re2": [
        (["JSON.SET", "j", "$", '["ab","cd"]'], "OK"),
        (["JSON.GET", "j", '$[?(@ =~ "^c")]'], '["cd"]'),
    ],
    "zstandard": [
        (["CONFIG", "SET", "compress-strings", "yes"], "OK"),
        (["SET", "z", "text " * 2000], "OK"),
        (["EVAL", "return redis.call('MEMORY', 'USAGE', KEYS[1]) < 1000", "1", "z"], 1),
    ],
    "cbor2": [(["RESTORE", "c", "0", CBOR_DUMP], "OK"), (["JSON.GET", "c"], "[1]")],
    "pyroaring pystemmer numpy numkong usearch": [
        (f"FT.CREATE i SCHEMA t TEXT f VECTOR FLAT {FIELD} h VECTOR HNSW {FIELD}".split(), "OK"),
        (["HSET", "d", "t", "running", "f", VECTOR, "h", VECTOR], 3),
        ([*SEARCH, "runs", "NOCONTENT"], [1, "d"]),
        ([*SEARCH, "*=>[KNN 1 @f $q]", *NEAREST], [1, "d"]),
        ([*SEARCH, "*=>[KNN 1 @h $q]", *NEAREST], [1, "d"]),
    ],
}
USED_BY_BACKUPS = "xxhash crcmod"


def call(stream: BinaryIO, words: Sequence[str | bytes]) -> Any:
    stream.write(b"*%d\r\n" % len(words))
    for word in map(os.fsencode, words):
        stream.write(b"$%d\r\n%b\r\n" % (len(word), word))
    stream.flush()
    return read(stream)


def read(stream: BinaryIO) -> Any:
    line = stream.readline().decode().rstrip()
    kind, rest = line[:1], line[1:]
    if kind == "*":
        return [read(stream) for _ in range(int(rest))]
    if kind == "$" and rest != "-1":
        return stream.read(int(rest) + 2)[:-2].decode()
    return int(rest) if kind == ":" else line.removeprefix("+")


def try_commands(server: shardis.Server) -> None:
    with socket.create_connection((server.host, server.port), PATIENCE_SECONDS) as connection:
        stream: Any = connection.makefile("rwb")
        for dependencies, commands in COMMANDS.items():
            for command, wanted in commands:
                reply = call(stream, command)
                assert reply == wanted, (dependencies, command, reply, server.log())


def try_backup(server: shardis.Server) -> None:
    """Run a backup follower until it has stored its first snapshot."""
    shardctl = sys.executable, "-P", "-c", "from shardis.entry import control; control()"
    # Ignore the address and password that the environment may have for another server.
    ignored = "SHARDCTL_", "REDISCLI_"
    environment = {name: text for name, text in os.environ.items() if not name.startswith(ignored)}
    deadline = time.monotonic() + PATIENCE_SECONDS
    with tempfile.TemporaryDirectory() as folder:
        command = *shardctl, "backup", "--follow", folder, "-h", server.host, "-p", str(server.port)
        with subprocess.Popen(command, env=environment) as follower:
            try:
                while not any(Path(folder).glob("snapshot-*")):
                    assert follower.poll() is None, USED_BY_BACKUPS
                    assert time.monotonic() < deadline, USED_BY_BACKUPS
                    time.sleep(0.05)
            finally:
                follower.terminate()


def main() -> None:
    with shardis.Server(shards=2, io_workers=1, repl_diskless_sync_delay=0) as server:
        try_commands(server)
        try_backup(server)
        assert "Traceback" not in server.log(), server.log()
        pid = server.pid
    assert not server.running
    assert pid
    print(f"shardis {shardis.__version__} works")


if __name__ == "__main__":
    main()
