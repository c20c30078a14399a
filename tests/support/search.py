"""Helpers that create, query and inspect search indexes, on a server or an in-process shard."""

from __future__ import annotations

import shlex
from typing import Any

from tests.support.datasets import ask
from tests.support.migrations import PATIENCE_SECONDS, run
from tests.support.replicas import call, info
from tests.support.resp_client import RespClient, parse
from tests.support.rollbacks import new_shard
from tests.support.servers import Server

CREATE = "FT.CREATE docs PREFIX 1 doc: SCHEMA n NUMERIC SORTABLE color TAG"
LARGE = "FT.CREATE large PREFIX 1 doc: SCHEMA words TAG"
STOPPED = b"-OOM The index is incomplete"


def add_documents(server: Server, numbers: range) -> set[bytes]:
    with server.client(PATIENCE_SECONDS) as client:
        client.pipeline([("HSET", f"doc:{n}", "n", n, "color", "red") for n in numbers])
    return {b"doc:%d" % n for n in numbers}


def add_tagged(server: Server, count: int, prefix: str = "doc:", database: int = 0) -> None:
    """Add documents whose `words` take several times their size in the index LARGE."""
    name = prefix.replace(":", "")
    with server.client(PATIENCE_SECONDS) as client:
        client.call("SELECT", database)
        client.pipeline(
            (
                "HSET",
                f"{prefix}{n}",
                "n",
                n,
                "words",
                ",".join(f"{name}{n}x{i}" for i in range(100)),
            )
            for n in range(count)
        )


def used(server: Server) -> int:
    return int(info(server, "memory")["used_memory"])


def query(server: Server, index: str, text: str = "*") -> bytes:
    return call(server, "FT.SEARCH", index, text, "TIMEOUT", 60_000)


def found(client: RespClient, query: str = "*", index: str = "docs") -> set[bytes]:
    options = "NOCONTENT", "LIMIT", 0, 10_000, "TIMEOUT", 60_000  # may wait for indexing
    total, *keys = ask(client, "FT.SEARCH", index, query, *options)
    assert int(total) == len(keys) == len(set(keys))
    return set(keys)


def search(server: Server, query: str = "*", index: str = "docs") -> set[bytes]:
    with server.client(PATIENCE_SECONDS) as client:
        return found(client, query, index)


def index_info(server: Server, index: str = "docs") -> dict[str, Any]:
    words = run(server, f"FT.INFO {index}")
    return {name.decode(): value for name, value in zip(words[::2], words[1::2], strict=True)}


def plain(reply: Any) -> Any:
    return [*map(plain, reply.value)] if isinstance(reply.value, list) else reply.value


class SearchShard:
    """A shard in this process, whose background work runs only in `settle`."""

    def __init__(self) -> None:
        self.shard = new_shard()

    @property
    def catalog(self) -> Any:
        return self.shard.context.search

    def ask(self, line: str, *more: Any) -> Any:
        return plain(parse(self.shard.call(*shlex.split(line), *more)))

    def found(self, index: str, query: str = "*") -> set[str]:
        reply = self.ask("FT.SEARCH", index, query, "NOCONTENT", "LIMIT", 0, 10_000, "TIMEOUT", 0)
        return {key.decode() for key in reply[1:]}

    def settle(self) -> None:
        self.shard.executor.runner.refresh_time()
        while self.catalog.run_slice(100):
            pass


def serialized_index(version: int) -> bytes:
    """Return a sample index definition as RediSearch stores it in an RDB file.

    `version` is RediSearch's encoding version.
    """
    # As written by RediSearch 2.10, plus the vector and indexing rule fields of later releases.
    return bytes.fromhex(
        "0502690002800008d35b0207050274000200020102000281ffffffffffffffff020004000000000000004005"
        "027500020105027800020102020281ffffffffffffffff020104000000000000f03f05026700020002080242"
        "000281ffffffffffffffff020705013b05026e000200020202210200050270000200020402000281ffffffff"
        "ffffffff050276000200021002000281ffffffffffffffff0204020202010200020302020202020002050240"
        f"c8020a040000000000000000{'0200' * (version >= 27)}"
        "050277000200021002000281ffffffffffffffff020402000200020102010200"
        "0505484153480002020502610005c30925016262e0180001620002010505406e3e3100020105026c00020002"
        "0004000000000000e03f020002000201050374686502030505676f61740002010502320005046b6964000202"
        "05023100050232000504626f790002010502310002800007a12002010503616c00"
    )
