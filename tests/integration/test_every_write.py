"""Every write in the command table has the same result on four shards as on one.

A replica, a restart from the AOF and a restored continuous backup must have that result too.
Each sample call runs once for each of LAYOUTS, on keys of its own, between writes to shared keys.
A key's name has the index of its call in CALLS.
"""

from __future__ import annotations

import hashlib
import itertools
import re
from typing import NamedTuple

import pytest

from protocol.commands import F
from tests.support.backups import covered_second, following, run
from tests.support.every_write import CALLS, FAR_MS, SETUP
from tests.support.patience import until
from tests.support.replicas import PROMPT, follow, full_syncs, info, restart
from tests.support.resp_client import parse
from tests.support.search import serialized_index
from tests.support.shard import TABLE
from tests.support.slots import SLOTS, slot

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("ours_only")]

SHARDS = 4
DATABASES = 5
MOVE = "return redis.call('RPUSH', KEYS[2], redis.call('LPOP', KEYS[1]) or 'none')"
LIBRARY = "#!lua name={0}\nredis.register_function('{0}', function(KEYS) {1} end)"
INTERPRETER = """
local replies, at = {}, 1
while at <= #ARGV do
    replies[#replies + 1] = redis.pcall(unpack(ARGV, at + 1, at + ARGV[at]))
    at = at + ARGV[at] + 1
end
return replies"""


class Layout(NamedTuple):
    first: int  # the shard of the first key
    stride: int  # shards from one key to the next
    keys: str  # "old", "fresh" (created by the same request), "missing" or "mistyped"


LAYOUTS = [
    Layout(0, 1, "old"),
    Layout(1, 0, "old"),
    Layout(2, 3, "old"),
    Layout(3, 2, "fresh"),
    Layout(1, 1, "missing"),
    Layout(2, 1, "mistyped"),
]


def key_on(shard, name):
    keys = (f"{name}_{number}" for number in itertools.count())
    return next(key for key in keys if slot(key.encode()) * SHARDS // SLOTS == shard % SHARDS)


LOGS = [key_on(shard, "log") for shard in range(SHARDS)]
HOT = [key_on(shard, "hot") for shard in range(SHARDS)]


def declaration(words):
    return TABLE.table.by_id[TABLE.lookup([str(word).encode() for word in words[:2]])]


class Case:
    """The commands of one sample call in all layouts."""

    def __init__(self, number, values):
        self.template = CALLS[number]
        self.is_random = self.template.startswith("~")
        self.name = f"{'random' if self.is_random else 'call'}{number}"
        self.setup, self.commands, self.keys = [], [], [*LOGS]
        self.valid = []  # the commands that must succeed
        for index, layout in enumerate(LAYOUTS):
            self.commands.append(["RPUSH", LOGS[index % SHARDS], self.name])
            self.add(f"{self.name}_{index}", layout, values)
        self.commands.append(["RPUSH", LOGS[-1], self.name])

    def add(self, prefix, layout, values):
        def expand(text, separator, library):
            known = values | keys | {"<code>": LIBRARY.format(library, MOVE)}
            steps = map(str.split, filter(None, text.split(separator)))
            return [[known.get(word, word) for word in step] for step in steps]

        names = list(dict.fromkeys(re.findall(r"@\w+", self.template)))
        keys = {}
        for at, name in enumerate(names):
            key = keys[name] = key_on(layout.first + at * layout.stride, f"{prefix}_{name[1:]}")
            text = "" if layout.keys == "missing" else SETUP[name.strip("@123")]
            if layout.keys == "mistyped" and name == names[-1]:
                text = SETUP["list" if "hash" in name else "hash"]
            setup = expand(text.replace("@", key).replace("#", str(at)), ";", key)
            (self.commands if layout.keys == "fresh" else self.setup).extend(setup)
        steps = expand(self.template.lstrip("~"), " & ", prefix)
        self.commands += steps
        self.valid += steps if layout.keys in ("old", "fresh") else []
        self.keys += keys.values()


def plain(case):
    return case.commands


def block(case):
    return [["MULTI"], *case.commands, ["EXEC"]]


def watched_block(case):
    return [["WATCH", *case.keys], *block(case)]


def small_blocks(case):
    """A cross-shard EXEC for each command, with a lone write between them."""
    commands = []
    for at, command in enumerate(case.commands):
        before, after = (["INCR", HOT[(at + step) % SHARDS]] for step in range(2))
        is_lone = command[-1] == case.name
        commands += [command] if is_lone else [["MULTI"], before, command, after, ["EXEC"]]
    return commands


def split_block(case):
    """An EXEC that has commands which themselves span shards, between more of those."""
    own = [key_on(shard, f"{case.name}_split") for shard in range(SHARDS)]

    def mset(value):
        return ["MSET", *(word for key in HOT + own for word in (key, f"{case.name}{value}"))]

    read = ["MGET", *HOT, *own]
    return [
        *(mset("a"), ["APPEND", own[0], "b"], ["MULTI"], read, ["DEL", *HOT[1:], own[1]], read),
        *case.commands,
        *(mset("c"), ["APPEND", own[2], "d"], ["UNLINK", own[0], HOT[3]], read, ["EXEC"]),
        *(["DEL", own[3], HOT[0]], read),
    ]


def evaluate(keys, commands):
    words = [word for command in commands for word in (len(command), *command)]
    return ["EVAL", INTERPRETER, len(keys), *keys, *words]


def script(case):
    return [evaluate(case.keys, case.commands)]


def small_scripts(case):
    """A script for each command. The worker runs those that span shards in batches."""
    return [
        evaluate([hot, *(key for key in case.keys if key in command)], [command, ["INCR", hot]])
        for command, hot in zip(case.commands, itertools.cycle(HOT))
    ]


def keyless_script(case):
    return [evaluate([], case.commands)]


def script_in_block(case):
    return [["MULTI"], ["INCR", HOT[0]], *script(case), ["INCR", HOT[1]], ["EXEC"]]


FORMS = {
    "alone": plain,
    "pipelined": plain,
    "exec": block,
    "watched_exec": watched_block,
    "pipelined_execs": small_blocks,
    "pipelined_split_execs": split_block,
    "script": script,
    "pipelined_scripts": small_scripts,
    "keyless_script": keyless_script,
    "script_in_exec": script_in_block,
}


@pytest.fixture
def cases(shardis):
    """`shardis` supplies the payloads, and is the target of MIGRATE."""
    with shardis.client() as client:
        client.pipeline([["SET", "s", "dumped"], ["BF.ADD", "b", "a"], ["CF.ADD", "c", "a"]])
        client.call("FUNCTION", "LOAD", "REPLACE", LIBRARY.format("move", MOVE))
        values = {
            "<dump>": decode(client.call("DUMP", "s")),
            "<bloom>": decode(client.call("BF.SCANDUMP", "b", 0))[1],
            "<cuckoo>": decode(client.call("CF.SCANDUMP", "c", 0))[1],
            "<libraries>": decode(client.call("FUNCTION", "DUMP")),
            "<port>": shardis.port,
            "<empty>": "",
            "<large>": "x" * 300_000,
            "<script>": MOVE,
            "<sha>": hashlib.sha1(MOVE.encode()).hexdigest(),
            "<schema>": serialized_index(27),
        }
    return [Case(number, values) for number in range(len(CALLS))]


def decode(reply):
    def value(node):
        return list(map(value, node.value)) if isinstance(node.value, list) else node.value

    return value(parse(reply))


def pairs(items):
    return dict(zip(items[::2], items[1::2], strict=True))


def send(server, cases, form):
    """Return {(template, position): reply}."""
    replies = {}
    with server.client(60) as client:
        for start in range(0, len(cases), 16):
            group = cases[start : start + 16]
            requests = [(case, FORMS[form](case)) for case in group]
            setup = [["MSET", "weight1", 9, "weight2", 8, "weight3", 7]]
            setup += [command for case in group for command in case.setup]
            if start == 0:  # the flushes would erase the keys of their group
                requests = [(case, case.setup + commands) for case, commands in requests]
            else:
                assert not [reply for reply in client.pipeline(setup) if reply.startswith(b"-")]
            if form.startswith("pipelined"):
                answers = iter(client.pipeline(one for _, all_ in requests for one in all_))
            elif form == "alone":
                answers = (client.call(*one) for _, all_ in requests for one in all_)
            else:
                answers = (reply for _, all_ in requests for reply in client.pipeline(all_))
            for case, commands in requests:
                for at, command in enumerate(commands):
                    reply = next(answers)
                    if command in case.valid or command[0] == "EXEC" or INTERPRETER in command:
                        assert not reply.startswith(b"-"), (case.template, reply)
                    replies[case.template, at] = reply[:1] if case.is_random else reply
    return replies


def stream_state(reply):
    """XINFO STREAM FULL without times, and without the counters that Redis does not replicate."""
    state = pairs(reply)
    state[b"groups"] = [
        (
            group[b"name"],
            group[b"last-delivered-id"],
            [(id_, owner, count) for id_, owner, _, count in group[b"pending"]],
            [consumer[1] for consumer in group[b"consumers"]],
        )
        for group in map(pairs, state[b"groups"])
    ]
    return state


def dataset(server):
    """Return {(database, name, aspect): value} for all keys, search indexes and libraries."""
    found = {}
    with server.client(60) as client:

        def read(names, template, reduce=lambda reply: reply):
            words = template.split()
            replies = client.pipeline([n if w == "@" else w for w in words] for n in names)
            for name, reply in zip(names, replies, strict=True):
                assert not reply.startswith(b"-"), (template, name, reply)
                found[database, name, words[0]] = reduce(decode(reply))

        def of_type(name):
            return [key for key in keys if found[database, key, "TYPE"] == name]

        for database in reversed(range(DATABASES)):
            client.call("SELECT", database)
            keys = decode(client.call("KEYS", "*"))
            digests = decode(client.call("DEBUG", "DIGEST-VALUE", *keys))
            found |= {(database, k, "digest"): d for k, d in zip(keys, digests, strict=True)}
            read(keys, "TYPE @")
            read(keys, "PEXPIRETIME @", lambda reply: [reply])
            read(of_type(b"hash"), "HPEXPIRETIME @ FIELDS 2 a b")
            read(of_type(b"stream"), "XINFO STREAM @ FULL", stream_state)
            read(of_type(b"TSDB-TYPE"), "TS.INFO @", lambda reply: reply[reply.index(b"labels") :])
        indexes = decode(client.call("FT._LIST"))
        read(indexes, "FT.SEARCH @ * NOCONTENT TIMEOUT 0", sorted)
        read(indexes, "FT.INFO @", lambda reply: pairs(reply)[b"attributes"])
        read(indexes, "FT.ALIASLIST @", sorted)
        read(indexes, "FT.SYNDUMP @", pairs)
        for library in decode(client.call("FUNCTION", "LIST", "WITHCODE")):
            found[0, library[1], "library"] = library
    return found


def repeatable(data):
    """The part of a dataset that depends neither on the clock nor on chance."""
    return {
        (database, name, aspect): ["relative" if 0 < int(ms) < FAR_MS else ms for ms in value]
        if aspect.endswith("EXPIRETIME")
        else value
        for (database, name, aspect), value in data.items()
        if not name.startswith(b"random")
    }


def differences(what, actual, expected):
    return [
        f"{what}, {name}: {actual.get(name)!r:.900} instead of {expected.get(name)!r:.900}"
        for name in expected | actual
        if actual.get(name) != expected.get(name)
    ][:10]


@pytest.mark.sample
def test_every_write_has_a_sample_call():
    steps = [step.split() for call in CALLS for step in call.lstrip("~").split(" & ")]
    writes = {
        command.name
        for command in TABLE.table
        if command.flags & (F.WRITE | F.MAY_REPLICATE) and F.INTERNAL not in command.flags
    }
    assert writes - {declaration(step).name for step in steps} == set()


@pytest.mark.parametrize("form", FORMS)
def test_the_shard_count_changes_no_result(form, cases, own_server, tmp_path):
    def start(shards, *options):
        return own_server(shards=shards, workers=1, extra=(*PROMPT, *map(str, options)))

    single = start(1)
    replies, expected = send(single, cases, form), repeatable(dataset(single))
    volatile = start(SHARDS)  # transactions take other paths without the AOF and replicas
    problems = differences("reply without the AOF", send(volatile, cases, form), replies)
    problems += differences("data without the AOF", repeatable(dataset(volatile)), expected)
    single.kill()
    volatile.kill()

    primary, replica = start(SHARDS, "--appendonly", "yes"), start(3)
    follow(replica, primary)
    archive = tmp_path / "archive"
    archive.mkdir()
    with following(primary.port, archive, tmp_path):
        covered_second(archive)
        syncs = full_syncs(primary)
        problems += differences("reply", send(primary, cases, form), replies)
        data = dataset(primary)
        covered_second(archive)
    problems += differences("data", repeatable(data), expected)
    until(lambda: info(replica)["master_repl_offset"] == info(primary)["master_repl_offset"])
    assert full_syncs(primary) == syncs, "a full sync would hide a wrong stream"
    problems += differences("replica", dataset(replica), data)
    replica.kill()

    restart(primary, "NOSAVE")
    primary.wait_until_loaded()
    problems += differences("AOF", dataset(primary), data)
    run("restore", archive, tmp_path / "restored")
    restored = start(1, "--dir", tmp_path / "restored", "--appendonly", "yes")
    restored.wait_until_loaded()
    problems += differences("backup", dataset(restored), data)
    assert not problems, "\n".join(problems)
