"""Asks a server about its search indexes."""

from __future__ import annotations

import shlex
from typing import Any

from tests.support.datasets import ask
from tests.support.migrations import PATIENCE_SECONDS, run
from tests.support.resp_client import RespClient, parse
from tests.support.rollbacks import new_shard
from tests.support.servers import Server

CREATE = "FT.CREATE docs PREFIX 1 doc: SCHEMA n NUMERIC SORTABLE color TAG"


def add_documents(server: Server, numbers: range) -> set[bytes]:
    with server.client(PATIENCE_SECONDS) as client:
        client.pipeline([("HSET", f"doc:{n}", "n", n, "color", "red") for n in numbers])
    return {b"doc:%d" % n for n in numbers}


def found(client: RespClient, query: str = "*", index: str = "docs") -> set[bytes]:
    total, *keys = ask(client, "FT.SEARCH", index, query, "NOCONTENT", "LIMIT", 0, 10_000)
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
