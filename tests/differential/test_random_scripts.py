"""Small random Lua scripts give the same replies as in Redis, byte for byte, including errors.

The scripts mix values of all types with operators, loops, library functions and `redis.call`, so
some of them fail with type errors.

They never pass a fractional number to a command, because Redis 7.0 and 7.2 format it differently.
Replies that contain a memory address are not compared.
"""

from __future__ import annotations

from random import Random

import pytest

from tests.support.servers import Configuration, Oracle, ServerPool

pytestmark = pytest.mark.long

KEYS = ("a", "b", "c")
NUMBERS = ("0", "1", "2", "3", "-1", "7", "1.5", "1e3", "-0.25", "2^31", "2^53", "10")
STRINGS = ("''", "'a'", "'b1'", "'10'", "' 7 '", "'x,y,z'", "'-3'", "'0x10'", "'\\0\\1'", "'é'")
NAMES = ("t", "n", "s", "v")
PATTERNS = ("'%d+'", "'.'", "'(.)(.)'", "'[,%s]'", "'^x'", "'%w-$'", "'()'", "'%'")
OPERATORS = ("+", "-", "*", "/", "%", "^", "..", "==", "~=", "<", "<=", ">", ">=", "and", "or")


class Writer:
    """Generates random Lua scripts."""

    def __init__(self, random: Random) -> None:
        self.random = random

    def script(self) -> str:
        lines = [
            "redis.setresp(3)" if self.random.random() < 0.2 else "",
            "local t, n, s, v = {1, 'two', {3}, x = 'y'}, 5, 'a text', nil",
            *(self.statement(2) for _ in range(self.random.randrange(1, 5))),
            f"return {self.value(3)}",
        ]
        return " ".join(lines)

    def pick(self, *choices: str) -> str:
        return self.random.choice(choices)

    def statement(self, depth: int) -> str:
        kind = self.random.randrange(10 if depth else 4)
        value, name = self.value(2), self.pick(*NAMES)
        if kind == 0:
            return f"{name} = {value}"
        if kind == 1:
            return f"t[{self.value(1)}] = {value}"
        if kind == 2:
            return f"{name} = {self.call(1)}"
        if kind == 3:
            return f"table.insert(t, {value})"
        inner = self.statement(depth - 1)
        if kind == 4:
            return f"if {value} then {inner} else {self.statement(depth - 1)} end"
        if kind == 5:
            return f"for i = 1, {self.pick('3', '#KEYS', '0')} do {inner} end"
        if kind == 6:
            return f"{name} = {{pcall(function() {inner} return {value} end)}}"
        if kind == 7:
            return f"for i, one in ipairs({{{value}, 2}}) do v = one {inner} end"
        if kind == 8:
            event = self.pick("__index", "__call", "__concat", "__len", "__eq", "__add", "__unm")
            return f"{name} = setmetatable({{{value}}}, {{{event} = function(...) return ... end}})"
        ends = self.pick("", f"error({value})", f"coroutine.yield({value}, 1)")
        return f"{name} = {{coroutine.resume(coroutine.create(function() {inner} {ends} end))}}"

    def value(self, depth: int) -> str:
        random = self.random
        if depth == 0 or random.random() < 0.2:
            return self.pick(
                *(self.pick(*NUMBERS), self.pick(*STRINGS), self.pick(*NAMES)),
                *("true", "false", "nil", "KEYS[1]", "ARGV[1]", "#KEYS", "t.x", "t[3]"),
            )
        one, two = self.value(depth - 1), self.value(depth - 1)
        kind = random.randrange(9)
        if kind < 2:
            return f"({one} {self.pick(*OPERATORS)} {two})"
        if kind == 2:
            return f"{self.pick('-', 'not ', '#')}({one})"
        if kind == 3:
            return f"{{{one}, {two}, {self.pick('ok', 'err', 'k')} = {self.value(0)}}}"
        if kind == 4:
            return self.call(depth - 1)
        return self.library(one, two)

    def call(self, depth: int) -> str:
        key = self.pick(*(f"'{key}'" for key in KEYS), "KEYS[1]")
        text, number = self.pick(*STRINGS, "ARGV[1]"), self.pick("1", "2", "'3'", "-1", "'x'")
        command = self.pick(
            *(f"'SET', {key}, {text}", f"'GET', {key}", f"'INCRBY', {key}, {number}"),
            *(f"'RPUSH', {key}, {text}, {number}", f"'LRANGE', {key}, 0, {number}"),
            *(f"'DEL', {key}", f"'HSET', {key}, 'f', {text}", f"'HGETALL', {key}"),
            *(f"'ZADD', {key}, {number}, {text}", f"'ZRANGE', {key}, 0, -1, 'WITHSCORES'"),
            *(f"'TYPE', {key}", f"'EXISTS', {key}, 'b'", f"'MGET', {key}, 'c'", "'PING'", "'GET'"),
            *(f"'XADD', {key}, '1-{self.pick(*'123')}', 'f', {text}", f"'XRANGE', {key}, '-', '+'"),
            *(f"'ZSCORE', {key}, {text}", f"'ZINCRBY', {key}, 0.5, {text}", f"'SADD', {key}, 1"),
            *(f"'SMEMBERS', {key}", f"'SORT', {key}", f"'STRLEN', {key}", "'TIME', 1"),
            *(f"'EXPIRE', {key}, 1000", f"'PERSIST', {key}", f"'GETRANGE', {key}, 0, {number}"),
            *(f"'COPY', {key}, 'c'", f"'HSETNX', {key}, {number}, 1", f"'LPOP', {key}, {number}"),
            *(f"'STRLEN', {key}, 1", "'NOSUCH'", f"'ECHO', {self.value(min(depth, 1))}"),
        )
        if "ECHO" in command:  # avoid fractional numbers
            command = f"'ECHO', {text}"
        return f"redis.{self.pick('call', 'pcall')}({command})"

    def library(self, one: str, two: str) -> str:
        text = self.pick(*STRINGS, "type(s) == 'string' and s or ''")
        text = f"({text})"
        return self.pick(
            *(f"type({one})", f"tonumber({one})", f"tostring({self.value(0)} == {two})"),
            *(f"string.sub({text}, {one})", f"string.rep({text}, 2)", f"string.upper({one})"),
            *(f"string.find({text}, {self.pick(*PATTERNS)})", f"string.byte({text}, 1, 2)"),
            *(f"string.gsub({text}, {self.pick(*PATTERNS)}, {two})", f"string.len({one})"),
            *(f"string.format('%s|%d|%5.1f', {text}, 3, 2.25)", f"string.format('%d', {one})"),
            *(f"string.format('%q', {text})", f"string.reverse({one})"),
            *(f"math.fmod({one}, {two})", f"math.abs({one})", f"table.remove({{{one}, {two}}})"),
            *(f"rawequal({one}, {two})", f"rawget({{{one}}}, {two})", f"#{{{one}, {two}}}"),
            *(f"math.floor({one})", f"math.max(1, {one})", f"select('#', {one}, {two})"),
            *(f"select(2, {one}, {two})", f"unpack({{{one}, {two}}})", "table.concat(KEYS, ',')"),
            *(f"table.concat({{{one}, 2}}, '-')", f"redis.sha1hex({text})", f"next({{{one}}})"),
            *(f"cjson.encode({one})", f"cjson.encode({{{one}, {two}}})", "cjson.decode('[1,{}]')"),
            *(f"cmsgpack.pack({one}, {two})", f"cmsgpack.unpack(cmsgpack.pack({one}))"),
            *(f"bit.band({one}, 255)", f"bit.tohex({one}, 4)", f"bit.lshift({one}, {two})"),
            *(f"struct.pack('>I2s', {one}, {text})", "struct.unpack('<i2', 'ab')"),
            *(f"redis.error_reply({text})", f"redis.status_reply({text})"),
            *(f"pcall(error, {one})", f"(function(...) return select('#', ...) end)({one}, nil)"),
        )


# Redis's SORT can fail with this error because an earlier conversion left ERANGE in errno.
STALE = b"-ERR One or more scores can't be converted into double script"


def shows_address(reply: bytes) -> bool:
    return any(word in reply for word in (b": 0x", b"function: builtin"))


def play(
    seed: int, count: int, ours: Configuration, pool: ServerPool, oracle: Oracle, resp: int = 2
) -> None:
    writer = Writer(Random(seed))
    with oracle.client(resp=resp) as theirs, pool.get(ours).client(resp=resp) as own:
        for server in (theirs, own):
            server.call("FLUSHALL")
        for number in range(count):
            call = ("EVAL", writer.script(), 2, "a", "b", "12", "x")
            wanted, found = theirs.call(*call), own.call(*call)
            if wanted.startswith(STALE) and not found.startswith(STALE):
                return  # the servers' data may differ from here on
            if found != wanted and not shows_address(wanted):
                pytest.fail(
                    f"script {number} of seed {seed}, RESP{resp}:\n{call[1]}\n{found!r}\n{wanted!r}"
                )


@pytest.mark.parametrize(("shards", "count", "resp"), [(1, 1500, 2), (1, 500, 3), (3, 200, 3)])
def test_random_scripts_answer_as_those_of_redis(
    shards: int, count: int, resp: int, server_pool: ServerPool, oracle_server: Oracle
) -> None:
    play(1, count, Configuration(shards=shards), server_pool, oracle_server, resp)


@pytest.mark.slow
def test_many_random_scripts(server_pool: ServerPool, oracle_server: Oracle) -> None:
    for seed in range(50):
        play(seed, 2000, Configuration(shards=1), server_pool, oracle_server, 2 + seed % 2)
