"""string.find and related functions return the same results as Lua 5.1, as provided by lupa."""

from __future__ import annotations

import importlib
from random import Random

import pytest

from shards.execution.scripts.scripts import ShardScripts
from tests.support.shard import Shard

SHOWS = """
local function show(...)
    local shown = {}
    for i = 1, select('#', ...) do
        local one = select(i, ...)
        shown[i] = type(one) .. ' ' .. tostring(one)
    end
    return table.concat(shown, ', ')
end
local function all(text, pattern)
    local shown = {}
    for a, b in string.gmatch(text, pattern) do shown[#shown + 1] = show(a, b) end
    return table.concat(shown, '; ')
end
local function answer(text, pattern, other, number)
    local t = setmetatable({}, {__index = function(_, key) return key ~= 'a' and 'T' .. key end})
    local f = function(a, b) if a ~= 'b' then return show(a, b) end end
    return table.concat({
        show(pcall(string.find, text, pattern)),
        show(pcall(string.find, text, pattern, number)),
        show(pcall(string.find, text, pattern, number, true)),
        show(pcall(string.match, text, pattern, number)),
        show(pcall(all, text, pattern)),
        show(pcall(string.gsub, text, pattern, other, number > 0 and number or nil)),
        show(pcall(string.gsub, text, pattern, f)),
        show(pcall(string.gsub, text, pattern, t)),
        show(pcall(string.rep, text, number)),
    }, '\\n')
end
"""
THEIR_NAME = b'[string "<python>"]'
PIECES = (
    *"aabbc.%()[]-*+?^$ \0",
    *("%a", "%s", "%W", "%b()", "%f[a]", "%1", "%2", "()", "(a)", "(.-)", "[^a]", "[a-c]", "[%a]"),
    *("[]a]", "[^]]", "[a-", "%", ".*", ".-", "a+", "b?", "(b*)"),
)


def a_text(random: Random, pieces: tuple[str, ...], most: int) -> bytes:
    return "".join(random.choices(pieces, k=random.randrange(most))).encode()


@pytest.mark.parametrize("seed", range(4))
def test_random_patterns_match_as_in_lua(seed: int) -> None:
    lua = importlib.import_module("lupa.lua51").LuaRuntime(encoding=None)
    theirs = lua.execute(SHOWS.encode() + b"return answer")
    shard = Shard()
    ShardScripts(shard.executor.runner, 1 << 30).join(shard.executor)
    ours = SHOWS + "return answer(ARGV[1], ARGV[2], ARGV[3], tonumber(ARGV[4]))"
    random = Random(seed)
    for _ in range(1000):
        text = a_text(random, tuple("aabbc() -]\0"), 12)
        pattern = a_text(random, PIECES, 7)
        other = a_text(random, ("x", "%1", "%0", "%%", "%2", "%", "%x"), 4)
        number = random.randrange(-4, 6)
        wanted = theirs(text, pattern, other, number).replace(THEIR_NAME, b"user_script")
        found = shard.call("EVAL", ours, 0, text, pattern, other, number)
        assert found == b"$%d\r\n%b\r\n" % (len(wanted), wanted), (text, pattern, other, number)
