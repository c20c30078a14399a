"""Reduces COMMAND DOCS to its "shape", the parts that must match Redis 7.2.

The shape is everything except the wording of free text, such as summaries and history notes. We
write that text ourselves, so only its presence is compared.

tests/data/command-docs-7.2.json has a digest of each command's shape. To regenerate it, start two
redis-server 7.2 processes, the second with --sentinel, and pass their ports:

    python -m tests.support.docs_shape PORT PORT > tests/data/command-docs-7.2.json
"""

from __future__ import annotations

import hashlib
import json
import sys
from typing import Any

from tests.support.resp_client import Node, RespClient, parse

PROSE = ("summary", "complexity", "replaced_by")
DIGEST_CHARACTERS = 16


def plain(node: Node) -> Any:
    """Convert a reply to JSON-compatible values. Sets become sorted lists."""
    if node.kind == "%":
        return {
            plain(name): plain(value)
            for name, value in zip(node.value[::2], node.value[1::2], strict=True)
        }
    if node.kind == "~":
        return sorted((plain(child) for child in node.value), key=json.dumps)
    if node.kind == "*":
        return [plain(child) for child in node.value]
    if node.kind == ":":
        return int(node.value)
    text: str = node.value.decode()
    return text


def as_of_72(docs: dict[str, Any]) -> dict[str, Any]:
    """Return a command's docs without the arguments that were added after Redis 7.2."""
    if "arguments" not in docs:
        return docs
    kept = [as_of_72(one) for one in docs["arguments"] if one.get("since", "") < "7.3"]
    return {**docs, "arguments": kept}


def shapes(reply: Node) -> dict[str, Any]:
    """Return each command's and subcommand's docs by name, given a RESP3 reply to COMMAND DOCS.

    Prose is reduced to whether it is present, and arguments newer than Redis 7.2 are left out.
    """
    found: dict[str, Any] = {}

    def walk(commands: dict[str, Any]) -> None:
        for name, docs in commands.items():
            walk(docs.pop("subcommands", {}))
            history = [[version, bool(text)] for version, text in docs.get("history", [])]
            told = {field: bool(docs[field]) for field in PROSE if field in docs}
            found[name] = as_of_72({**docs, **told, "history": history})

    walk(plain(reply))
    return found


def digest(shape: Any) -> str:
    """Return a short hash of `shape`, which is one command's COMMAND DOCS without the prose."""
    text = json.dumps(shape, sort_keys=True)
    return hashlib.sha256(text.encode()).hexdigest()[:DIGEST_CHARACTERS]


def main(ports: list[int]) -> None:
    """Print JSON with a hash of each command's COMMAND DOCS, read from the servers on `ports`."""
    found: dict[str, str] = {}
    for port in ports:
        with RespClient(port) as client:
            client.call("HELLO", 3)
            reply = parse(client.call("COMMAND", "DOCS"))
        found |= {name: digest(shape) for name, shape in shapes(reply).items()}
    print(json.dumps(dict(sorted(found.items())), indent=0))


if __name__ == "__main__":
    main([int(port) for port in sys.argv[1:]])
