"""With random ACL rules, ACL DRYRUN and real calls permit the same commands as Redis does.

If the reference server is Redis 7.2, ACL LIST is compared too.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from random import Random

import pytest

from protocol.commands import Command, F
from protocol.modules import MODULE_CATEGORIES
from router.acl.catalog import Catalog
from router.table import full_table
from tests.differential.conftest import is_72
from tests.support.resp_client import RespClient, encode
from tests.support.servers import Configuration, Oracle, Shardis

pytestmark = pytest.mark.extended

TABLE = full_table()
CATALOG = Catalog(TABLE)
COMMANDS_EACH = 100
REASON = re.compile(rb"(run the|access the) '(.*)'(?: (key|channel))?", re.DOTALL)
KEYS = ("a:1", "a:2", "b:1", "c", "dd")
PATTERNS = ("a:*", "*1", "b:?", "[a-c]", "c", "d*d", "?", "a:1", "b:*")
WORDS = (
    *KEYS, *KEYS, "0", "1", "2", "1", "2", "3", "STORE", "STREAMS", "GET", "SET", "BY", "COUNT",
    "LIMIT", "KEYS", "OVERFLOW", "STOREDIST", "u8", "left", "GROUP", "-1", "2x",
)  # fmt: skip
CATEGORIES = [name for name in CATALOG.categories if name not in MODULE_CATEGORIES]
NOT_RUN = F.BLOCKING | F.ADMIN | F.NOSCRIPT


class Fuzz:
    """Generates random ACL rules and calls.

    It skips commands whose ACL categories or COMMAND INFO differ between shardis and Redis.
    """

    def __init__(self, ours: RespClient, theirs: RespClient, seed: int) -> None:
        self.random = Random(seed)
        known: dict[str, set[str]] = {}
        for category in CATEGORIES:
            for name in theirs.call("ACL", "CAT", category).split(b"\r\n")[2::2]:
                known.setdefault(name.decode(), set()).add(category)
        self.names = [
            name
            for name, entry in CATALOG.entries.items()
            if entry.id >= 0 and entry.categories == known.get(name)
        ]
        asked = [["COMMAND", "INFO", name] for name in self.names]
        answers = zip(self.names, all_of(ours, asked), all_of(theirs, asked), strict=True)
        self.names = [name for name, own, other in answers if own == other]
        assert len(self.names) > 150
        self.commands = [
            command
            for name in self.names
            if not (command := TABLE.by_id[CATALOG.entries[name].id]).subcommands
        ]

    def rules(self, selector: bool = False) -> list[str]:
        draw = self.random
        found = ["+@all"] if draw.random() < 0.3 else []
        for _ in range(draw.randrange(1, 7)):
            sign = draw.choice("++-")
            kind = draw.random()
            if kind < 0.4:
                found.append(f"{sign}@{draw.choice(CATEGORIES)}")
            elif kind < 0.95:
                found.append(f"{sign}{draw.choice(self.names)}")
            else:
                name = draw.choice(("select", "get", "set", "debug"))
                found.append(f"+{name}|{draw.choice(KEYS)}")
        if draw.random() < 0.15:
            found.append("~*")
        else:
            signs = ("~", "~", "%R~", "%W~", "%RW~")
            found += [draw.choice(signs) + draw.choice(PATTERNS) for _ in range(draw.randrange(4))]
        found += [f"&{draw.choice(PATTERNS)}" for _ in range(draw.randrange(3))]
        if not selector:
            found += [f"({' '.join(self.rules(True))})" for _ in range(draw.randrange(3))]
        return found

    def call(self) -> tuple[Command, list[str]]:
        command = self.random.choice(self.commands)
        least = abs(command.arity)
        count = least + (self.random.randrange(5) if command.arity < 0 else 0)
        words = command.name.split("|")
        words += self.random.choices(WORDS, k=max(0, count - len(words)))
        return self.call() if bypasses_rules_in_redis(words) else (command, words)


def bypasses_rules_in_redis(words: list[str]) -> bool:
    """Whether Redis 7.2 misses a key that is written. See integration/test_newer_fixes.py."""
    is_repeated = max(words.count("STORE"), words.count("STOREDIST")) > 1
    return (words[0], len(words)) == ("PFMERGE", 2) or (
        words[0].startswith("GEORADIUS") and is_repeated
    )


def all_of(client: RespClient, calls: list[list[str]]) -> list[bytes]:
    client.send(b"".join(encode(*call) for call in calls))
    return [client.read_reply(30.0) for _ in calls]


def verdict(reply: bytes, exact: bool) -> object:
    """Reduce an ACL DRYRUN denial to the command, key or channel that was denied.

    Return other replies unchanged, and all replies if `exact` is set.
    """
    found = None if exact else REASON.search(reply)  # Redis 7.0 words denials differently
    return found.groups() if found else reply


@pytest.fixture(scope="module")
def servers() -> Iterator[tuple[Shardis, Oracle]]:
    ours, theirs = Shardis(Configuration(shards=3)), Oracle()
    ours.start()
    theirs.start()
    yield ours, theirs
    ours.stop()
    theirs.stop()


def compare(servers: tuple[Shardis, Oracle], seed: int, users: int) -> None:
    ours, theirs = servers
    exact = is_72(theirs)
    with ours.client() as one, theirs.client() as other:
        fuzz = Fuzz(one, other, seed)
        for number in range(users):
            rules = fuzz.rules()
            setting = ["ACL", "SETUSER", "u", "reset", "on", "nopass", *rules]
            answers = one.call(*setting), other.call(*setting)
            assert answers == (b"+OK\r\n", b"+OK\r\n"), rules
            if exact:
                assert one.call("ACL", "LIST") == other.call("ACL", "LIST"), rules
            calls = [fuzz.call() for _ in range(COMMANDS_EACH)]
            dry = [["ACL", "DRYRUN", "u", *words] for _, words in calls]
            expected = [verdict(reply, exact) for reply in all_of(other, dry)]
            found = [verdict(reply, exact) for reply in all_of(one, dry)]
            for (_, words), wanted, got in zip(calls, expected, found, strict=True):
                if "2x" in words and b"+OK\r\n" not in (wanted, got):
                    continue  # with a non-numeric numkeys, Redis names a different key
                assert got == wanted, f"seed {seed}, user {number}: {words} with {rules}"
            run_them(ours, [
                (words, wanted == b"+OK\r\n")
                for (command, words), wanted in zip(calls, expected, strict=True)
                if command.flags & (F.WRITE | F.READONLY) and not command.flags & NOT_RUN
            ], rules)  # fmt: skip


def run_them(ours: Shardis, calls: list[tuple[list[str], bool]], rules: list[str]) -> None:
    """Run the commands as user `u`, and check that exactly the forbidden ones get NOPERM.

    `calls` has (arguments, whether ACL DRYRUN allowed them) pairs. `rules` is shown on failure.
    """
    with ours.client() as client:
        assert client.call("AUTH", "u", "") == b"+OK\r\n"
        for (words, permitted), reply in zip(
            calls, all_of(client, [words for words, _ in calls]), strict=True
        ):
            assert reply.startswith(b"-NOPERM") != permitted, (words, reply, rules)


def test_random_rules_decide_random_commands_as_in_redis(servers: tuple[Shardis, Oracle]) -> None:
    compare(servers, 1, 50)


@pytest.mark.slow
def test_many_random_rules_decide_as_in_redis(servers: tuple[Shardis, Oracle]) -> None:
    compare(servers, Random().randrange(1 << 30), 2000)
