"""Hostile scripts stay within the limits, and the server can still run the next script.

Some are known vulnerabilities of other servers, marked with their CVE number. A failure here may
crash the test process.
"""

from __future__ import annotations

import pytest

from shards.execution.scripts.scripts import ShardScripts
from tests.support.shard import Shard

pytestmark = pytest.mark.long

LIMIT_BYTES = 16 << 20
MEMORY = b"not enough memory"
STACK = b"stack overflow"
ATTACKS = {
    # CVE-2014-5461: many parameters and `...`, called with none of them on a small stack
    "local names = 'p' for i = 1, 190 do names = names .. ', p' .. i end "
    "local f = loadstring('return function(' .. names .. ', ...) return ... end')() "
    "for n = 1, 1000 do coroutine.wrap(f)() end return 'fine'": None,
    # Recursion
    "function f(n) return 1 + f(n + 1) end": None,
    "local function f(n) return 1 + f(n + 1) end return f(1)": STACK,
    "local f f = function() return pcall(f) end return f()": None,
    "local t = {} setmetatable(t, {__index = function(t, k) return t[k + 1] end}) return t[1]": b"",
    "local t = {} setmetatable(t, {__index = t}) return t.x": b"loop in gettable",
    "local s = string.rep('(', 1000) return loadstring('return ' .. s)": None,
    "return loadstring(string.rep('(', 1000))()": b"",
    "local f = 'x' for i = 1, 250 do f = '{' .. f .. '}' end return loadstring(f)()": b"",
    "local a = {} local b = {a} a[1] = b return a": None,
    "return coroutine.wrap(function() local f f = function() return 1 + f() end f() end)()": (
        STACK
    ),
    "local function f() return coroutine.wrap(f)() end return f()": b"",
    "local s = '' return table.sort({3, 2, 1, 5, 4}, function() return true end)": b"",
    # Memory
    "local s = string.rep('x', 1048576) return #string.rep(s, 1048576)": MEMORY,
    "local s = 'x' while true do s = s .. s end": MEMORY,
    "local t = {} for i = 1, 1e9 do t[i] = i end": MEMORY,
    "local t = {} while true do t = {t, string.rep('x', 1000)} end": MEMORY,
    "local t = {} for i = 1, 1e9 do t[#t + 1] = 'x' .. i end return table.concat(t)": MEMORY,
    "local t = {} while true do t[#t + 1] = coroutine.create(function() end) end": MEMORY,
    "local t = {} while true do t[#t + 1] = function() return t end end": MEMORY,
    "local t = {} while true do pcall(function() t[#t + 1] = string.rep('x', 1e6) end) "
    "if #t > 15 then error('full') end end": None,
    "return string.format('%99999d', 1)": b"invalid format",
    "return string.rep('x', -1)": None,
    "return #string.format('%99.99f', 1e308)": None,
    "local t = {} t[1] = t t[2] = t return t": b"reply exceeds",
    "local t = {} t.map = {a = t, b = t} return t": b"reply exceeds",
    "local t = {string.rep('x', 1e6)} for i = 1, 40 do t = {t, t} end return t": b"reply exceeds",
    # unpack and the stack
    "return unpack({}, 1, 1e8)": b"too many results",
    "return unpack({1, 2, 3}, -2, 2147483647)": b"too many results",  # CVE-2025-46817
    "return unpack({1, 2, 3}, -2147483648, 2147483647)": b"too many results",
    "return {unpack({}, 0, 2147483647)}": b"too many results",
    "return unpack({1, 2, 3}, -2147483647)": b"too many results",
    "return unpack({1, 2, 3}, '-2147483648', nil)": b"too many results",
    "return pcall()": b"value expected",
    "return select(-2147483648, 1)": b"",
    "return string.byte(string.rep('x', 1e6), 1, -1)": b"",
    "return string.char(unpack({}, 1, 7000))": b"",
    # Patterns
    "return string.find(string.rep('a', 3e5), string.rep('a?', 3e5))": b"pattern too complex",
    "return string.gsub(string.rep('a', 1000), string.rep('(', 40), '')": b"too many captures",
    "return string.match('x', '%')": b"malformed pattern",
    "return #string.gsub(string.rep('x', 1e4), '', string.rep('y', 1e4))": MEMORY,
    # Libraries
    "local t = {} for i = 1, 2000 do t = {t} end return cjson.encode(t)": b"nesting",
    "return cjson.decode(string.rep('[', 2000))": b"nested",
    "return cjson.decode(string.rep('[', 1e6))": b"nested",
    "return cjson.encode({[1] = 1, [1e9] = 1})": b"sparse",
    "local t = {} t[1] = t return cjson.encode(t)": b"nesting",
    "local t = {} t[1] = t return #cmsgpack.pack(t)": None,
    "return cmsgpack.unpack(string.rep('\\145', 1e5))": b"",
    "return cmsgpack.unpack('\\221\\255\\255\\255\\255')": b"",
    "return cmsgpack.unpack('\\219\\255\\255\\255\\255x')": b"",
    "return cmsgpack.unpack(string.rep('\\144', 1e6))": b"",
    "return struct.pack('>I2147483648', '10')": b"",  # CVE-2020-14147
    "return struct.pack('I33', 1)": b"",
    "return struct.unpack('c2147483647', 'x')": b"",
    "return struct.unpack('>c0', 'x')": b"",
    "return bit.tohex(65535, -2147483648)": None,  # CVE-2024-31449
    "return bit.tohex(1, 2147483647)": None,
    # Types and environments
    "getmetatable('').__index = nil": b"",
    "string.rep = nil": b"readonly table",
    "setmetatable(_G, {})": b"readonly table",
    "return loadstring(string.dump(function() return 1 end))()": b"",
    "local p = newproxy(true) getmetatable(p).__gc = function() while true do end end": None,
    "error(setmetatable({}, {__tostring = error}))": b"",
    "return tostring(setmetatable({}, {__tostring = function() return 1 end}))": None,
    "return redis.call(unpack({}, 1, 7999))": b"",
    "return redis.sha1hex(string.rep('x', 1e6))": None,
    "collectgarbage('stop') local n = 0 while n < 1e6 do n = n + 1 local t = {n} end": None,
}


@pytest.fixture
def shard() -> Shard:
    shard = Shard()
    ShardScripts(shard.executor.runner, LIMIT_BYTES).join(shard.executor)
    return shard


@pytest.mark.parametrize(("script", "error"), ATTACKS.items())
def test_an_attack_ends_in_an_error_or_in_nothing(
    shard: Shard, script: str, error: bytes | None
) -> None:
    """A hostile script fails with a message containing `error`, and the shard keeps working.

    If `error` is None, any reply to the script is accepted.
    """
    answer = shard.call("EVAL", script, 0)
    if error is not None:
        assert answer.startswith(b"-"), answer[:100]
        assert error in answer
    assert shard.call("EVAL", "return redis.call('INCR', KEYS[1])", 1, "n").startswith(b":")


@pytest.mark.parametrize("level", ["0", "'0'", "' 0x0 '", "0.1"])
@pytest.mark.parametrize("rest", ["", "local t while true do t = {t} end"], ids=["ends", "oom"])
def test_replaced_globals_do_not_outlive_a_script(shard: Shard, level: str, rest: str) -> None:
    shard.call("EVAL", f"setfenv({level}, {{_VERSION = 'mine'}}) {rest}", 0)
    assert shard.call("EVAL", f"return _VERSION -- {level} {rest}", 0) == b"$7\r\nLua 5.1\r\n"


def test_proxies_share_no_writable_environment(shard: Shard) -> None:
    script = """
        local proxy = newproxy(true)
        getmetatable(proxy).__index = setmetatable({}, {__index = function() getfenv(2).x = 1 end})
        return proxy.field
    """
    assert b"readonly table" in shard.call("EVAL", script, 0)


def test_a_reply_within_the_memory_limit_is_whole(shard: Shard) -> None:
    script = "local s, t = string.rep('x', 1e4), {} for i = 1, 16 do t[i] = s end return t"
    assert shard.call("EVAL", script, 0) == b"*16\r\n" + b"$10000\r\n%b\r\n" % (b"x" * 10**4) * 16
    recursive = shard.call("EVAL", "local t = {} t[1] = t return t", 0)
    assert recursive.endswith(b"*1\r\n-ERR reached lua stack limit\r\n")


def test_a_reply_cannot_change_while_it_is_written(shard: Shard) -> None:
    script = """
        local map = {0, 0}
        map[1] = setmetatable({err = 'E'}, {__index = function() map[2] = nil end})
        return {map = map}
    """
    assert shard.call("EVAL", script, 0) == b"*4\r\n:1\r\n-E\r\n:2\r\n:0\r\n"


@pytest.mark.parametrize("form", ["error(%s)", "error({err = %s})", "return redis.error_reply(%s)"])
def test_an_error_cannot_inject_a_reply(shard: Shard, form: str) -> None:
    assert shard.call("EVAL", form % r"'E x\r\n+OK'", 0).count(b"\n") == 1
