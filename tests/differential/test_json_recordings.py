"""Replays JSON commands that were recorded on valkey-json, and compares our replies.

Where valkey-json and Redis 8 disagree, we follow Redis. If only a reply's format differs,
`as_in_redis` converts it. If the behavior differs (see DIFFERENCES), the command is not compared,
and our document is reset to the recorded one.

The recording has one command per line, and a blank line between independent sequences:

    [command, arguments after the key, reply, new document if it changed]

Strings in a reply keep their RESP type byte, and errors keep only their code. The commands came
from json_calls.random_call. JSON.MERGE is left out, because valkey-json lacks it.
"""

from __future__ import annotations

import json
import re
from collections import Counter
from pathlib import Path
from typing import NamedTuple

from shards.modules.json.document import Document
from shards.modules.json.path import compile_path
from tests.support.resp_client import parse
from tests.support.shard import Shard

RECORDING = Path(__file__).parents[1] / "data" / "json-replies.txt"


class Case(NamedTuple):
    name: str
    path: str
    operands: list
    is_legacy: bool
    is_definite: bool
    matches: list
    error: str
    document: Document

    def filters_non_array(self):
        prefixes = [self.path[: found.start()] or "." for found in re.finditer(r"\[\?", self.path)]
        subjects = (self.document.select(compile_path(prefix.encode())) for prefix in prefixes)
        return any(match.type != b"array" for matches in subjects for match in matches)

    def overlaps(self):
        addresses = [match.address for match in self.matches]
        return sum(a == b[: len(a)] for a in addresses for b in addresses) > len(addresses)

    def has(self, *types):
        return any(match.type in types for match in self.matches)

    def is_before_start(self, index):
        return any(match.type == b"array" and index < -match.length for match in self.matches)


DIFFERENCES = {
    "valkey-json cannot parse some steps after a wildcard": lambda c: c.error == "-SYNTAXERR",
    "it fails on a step into the wrong type, where Redis selects nothing": lambda c: (
        c.error and not (c.matches and c.is_definite) and c.name != "ARRINSERT"
    ),
    "its != is false for different types": lambda c: "!=" in c.path,
    "its filters test an object or a scalar itself, not its children": Case.filters_non_array,
    "it merges repeated matches, and treats nested ones in another order": Case.overlaps,
    "its legacy paths answer for another one of several matches": lambda c: (
        c.is_legacy and len(c.matches) > 1 and c.name not in ("GET", "SET", "DEL", "TYPE")
    ),
    "its SET adds members through wildcards, and is OK without a match": lambda c: (
        c.name == "SET" and not c.is_definite and (not c.matches or c.path[-1] != "*")
    ),
    "it clears strings and booleans": lambda c: c.name == "CLEAR" and c.has(b"string", b"boolean"),
    "its ARRTRIM does not count from the end": lambda c: (
        c.name == "ARRTRIM" and (int(c.operands[0]) < 0 or c.is_before_start(int(c.operands[1])))
    ),
    "its ARRINSERT clamps an index before the start, and fails on wrong steps": lambda c: (
        c.name == "ARRINSERT"
        and (c.is_before_start(int(c.operands[0])) or (c.error and not c.has(b"array")))
    ),
}


def plain(node):
    if node.value is None:
        return None
    if node.kind == "*":
        return [plain(child) for child in node.value]
    return int(node.value) if node.kind == ":" else node.kind + node.value.decode()


def comparable(reply):
    """Normalize a reply for comparison: reduce errors to "-", and write 2.0 as 2 and -0 as 0.

    This is needed because valkey-json turns whole-number results of arithmetic into integers.
    """
    if isinstance(reply, list):
        return [comparable(element) for element in reply]
    if isinstance(reply, str):
        whole = re.sub(r"\.0\b", "", reply)
        return "-" if reply[0] == "-" else re.sub(r"-0(?![.\d])", "0", whole)
    return reply


def without_pairs(reply):
    if not isinstance(reply, list):
        return reply
    if reply[:1] == ["+{"]:
        return ["+{", *(without_pairs(part) for pair in reply[1:] for part in pair)]
    return [without_pairs(element) for element in reply]


def as_in_redis(case, reply):
    if case.name == "RESP":  # members are not nested pairs
        return without_pairs(reply)
    if case.name == "TYPE" and not case.error:  # types are bulk strings
        return json.loads(json.dumps(reply).replace('"+', '"$'))
    if case.name == "OBJKEYS" and not (case.is_legacy or case.error):  # other types give null
        pairs = zip(case.matches, reply, strict=True)
        return [names if match.type == b"object" else None for match, names in pairs]
    return reply


def replay(shard, sequence, counts):
    shard.call("DEL", "k")
    document = "null"
    for line in sequence.splitlines():
        name, (path, *operands), theirs, *changed = json.loads(line)
        compiled, before = compile_path(path.encode()), Document.parse(document.encode())
        error = theirs if isinstance(theirs, str) and theirs[0] == "-" else ""
        case = Case(name, path, operands, *compiled[1:3], before.select(compiled), error, before)
        document = changed[0] if changed else document
        ours = plain(parse(shard.call(f"JSON.{name}", "k", path, *operands)))
        stored = plain(parse(shard.call("JSON.GET", "k")))
        is_deleted = document is None or (name == "DEL" and document in ("{}", "[]"))  # as in Redis
        expected = None if is_deleted else f"${document}"
        known = next((text for text, applies in DIFFERENCES.items() if applies(case)), None)
        counts[known] += 1
        if known is None:
            assert comparable(ours) == comparable(as_in_redis(case, theirs)), line
            assert comparable(stored) == comparable(expected), line
        if stored != expected and not is_deleted:
            shard.call("JSON.SET", "k", "$", document)


def test_replies_and_documents_match_the_recording():
    shard, counts = Shard(), Counter()
    for sequence in RECORDING.read_text().split("\n\n"):
        replay(shard, sequence, counts)
    assert counts.keys() == {None, *DIFFERENCES}
    assert counts[None] > 0.7 * counts.total() > 1500, counts
