"""Inputs for the tests of vector sets."""

from __future__ import annotations

import struct

from protocol.reply import Reply
from tests.support.resp_client import parse

ATTRIBUTES = [
    '{"a":1,"b":"x","c":[1,"x",null],"d":true}',
    ' { "b" : "12" , "a" : -2.5e1 , "c" : [ ] , "d" : null } ',
    '{"skip":{"a":7,"s":"}"},"more":[[1],"]"],"a":0,"b":"","c":[[1],3],"d":false}',
    '{"a":3,"b":"line\\nfeed","c":"wxyz","d":{"a":1}}',
    '{"a":12,"a":13,"b":"x y","c":[{"a":1}],"d":2',
    '{"a":1e,"b":tru,"c":[1,,"d":"',
    "[1,2]",
    "not JSON",
]
OPERANDS = (
    *(".a", ".a", ".b", ".c", ".d", ".missing", "0", "1", "3", "12", "-25", "2.5", "1e1"),
    *('"x"', "'x'", '""', '"12"', "null ", "[1, 3]", "['x', 12,]", "[]"),
)
OPERATORS = ("+", "-", "*", "/", "%", "**", ">", ">=", "<", "<=", "==", "!=", "in")
OPERATORS += ("and", "&&", "or", "||")


def blob(values):
    return struct.pack(f"<{len(values)}f", *values)


def gaussian(rng, dimension):
    return [rng.gauss(0, 1) for _ in range(dimension)]


def expression(rng, depth=3):
    """Return a random valid FILTER expression."""
    roll = rng.random()
    if depth == 0 or roll < 0.2:
        return rng.choice(OPERANDS)
    if roll < 0.35:
        return f"{rng.choice(('', '!', 'not '))}({expression(rng, depth - 1)})"
    return f"{expression(rng, depth - 1)} {rng.choice(OPERATORS)} {expression(rng, depth - 1)}"


def execute(shard, *command, resp=2):
    """Run a command directly on a shard, and return its raw reply however large it is."""
    reply = Reply(resp)
    shard.executor.runner.refresh_time()
    words = [word if isinstance(word, bytes) else str(word).encode() for word in command]
    shard.executor.runner.run_arguments(words, reply)
    return reply.take()


def plain(raw):
    """Parse a raw reply into bytes and nested lists."""

    def value(node):
        return [value(one) for one in node.value] if isinstance(node.value, list) else node.value

    return value(parse(raw))


def query(shard, *command):
    raw = execute(shard, *command)
    assert not raw.startswith(b"-"), (command, raw)
    return plain(raw)
