"""Stores tokens in JSON documents and Bloom filters, and reads them back.

A token is the unique string that identifies one write, so that its loss can be detected.
"""

from __future__ import annotations

import json
from typing import Any

from tests.sentinel.fleet import plain
from tests.support.resp_client import RespClient, parse
from tests.swarm.clients import Command

DOCUMENT, FILTER = "doc:", "bloom:"  # key prefixes
LARGE_ELEMENTS = 3000  # a value over 64 KiB is saved and moved in parts


def new_document(*tokens: str, is_large: bool = False) -> str:
    padding = [{"id": n, "name": f"{n:x}" * 6} for n in range(LARGE_ELEMENTS * is_large)]
    return json.dumps({"log": tokens, "members": {}, "text": "", "padding": padding})


def document_edits(key: str, token: str) -> list[Command]:
    """Return several commands to choose from. Each adds `token` once to the JSON at `key`.

    A token is the unique string that identifies one write.
    """
    return [
        ("JSON.ARRAPPEND", key, "$.log", f'"{token}"'),
        ("JSON.ARRINSERT", key, ".log", 0, f'"{token}"'),
        ("JSON.STRAPPEND", key, "$.text", f'" {token}"'),
        ("JSON.SET", key, f"$.members.{token}", "[1]"),
        ("JSON.MERGE", key, "$.members", f'{{"{token}":1}}'),
    ]


def filter_items(token: str) -> list[str]:
    """Return the Bloom filter items that represent one write, given its unique `token`.

    Using three items makes false positives negligible.
    """
    return [f"{token}:{number}" for number in range(3)]


def read_tokens(client: RespClient, tokens: dict[str, list[str]]) -> dict[str, list[str]]:
    """Return {key: tokens found in it}, given {key: tokens written to it}.

    A token is the unique string that one write adds.
    """
    # A Bloom filter cannot be listed, so it is probed for the tokens that were written.
    replies = read(client, [_query(key, sent) for key, sent in tokens.items()])
    return {
        key: _tokens(key, sent, reply)
        for (key, sent), reply in zip(tokens.items(), replies, strict=True)
    }


def read(client: RespClient, commands: list[Command]) -> list[Any]:
    """Pipeline commands, assert that none fails, and return the decoded replies."""
    replies = client.pipeline(commands)
    for command, reply in zip(commands, replies, strict=True):
        assert not reply.startswith(b"-"), f"{reply} in reply to {str(command)[:300]}"
    return [plain(parse(reply)) for reply in replies]


def _query(key: str, sent: list[str]) -> Command:
    if key.startswith(DOCUMENT):
        return "JSON.GET", key
    if key.startswith(FILTER):
        return "BF.MEXISTS", key, *(item for token in sent for item in filter_items(token))
    return "LRANGE", key, 0, -1


def _tokens(key: str, sent: list[str], reply: Any) -> list[str]:
    if key.startswith(DOCUMENT):
        document = json.loads(reply or new_document())
        assert len(document["padding"]) in (0, LARGE_ELEMENTS), f"{key} is truncated"
        return [*document["log"], *document["members"], *document["text"].split()]
    if key.startswith(FILTER):
        answers = iter(reply)
        return [token for token in sent if {next(answers) for _ in filter_items(token)} == {"1"}]
    return reply
