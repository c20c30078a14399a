"""The static check that a script uses only its KEYS: common scripts pass, and unsafe ones fail."""

from __future__ import annotations

import pytest

from lua.key_proof import HARMLESS_GLOBALS, UNSAFE_NAMES, uses_only_keys
from router.worker.dispatch.confinement import Confinement
from tests.sim.sharers import calm_world
from tests.sim.test_batching import CALM, Connection, rest
from tests.support.rig import TABLE

GET = "redis.call('get', k)"
CONFINED = [
    "return 1",
    "local n=redis.call('incr',KEYS[1]) if n==1 then redis.call('expire',KEYS[1],60) end return n",
    'if redis.call("GET",KEYS[1])==ARGV[1] then return redis.pcall("DEL",KEYS[1]) end return 0',
    "for i = 1, #KEYS do redis.call('del', KEYS[i], KEYS[i + 1]) end",
    "redis.call('mset', KEYS[1], ARGV[1] .. 'x', KEYS[2], ARGV[2])",
    "redis.call('hset', KEYS[1], unpack(ARGV)) return redis.status_reply('OK')",
    f"local k = KEYS[1] local n = tonumber({GET}) return {{k, math.floor(n), k .. '!'}}",
    f"local j, k, n = KEYS[1], KEYS[2], 5; redis.call('rpoplpush', j, k) return {GET}",
    f"local k = KEYS[1] local function get() return {GET} end return get()",
    "#!lua flags=no-writes\nreturn redis.call('get', KEYS[1])",
    "-- redis.call('get', 'x')\n--[==[ _G ]] ]==] return 'KEYS = \\' redis', [[ _G ]]",
]
UNCONFINED = [
    *(
        f"redis.call('get', {key})"
        for key in (
            "'k'", "ARGV[1]", "KEYS[1] .. 'x'", "KEYS[1]:upper()", "KEYS[9] or 'k'", "t.KEYS[1]",
            "KEYS[1] and t[1]", "unpack(ARGV)", "_VERSION", "k",
        )
    ),
    *(
        f"redis.call({call})"
        for call in (
            "", "ARGV[1], KEYS[1]", "'g' .. 'et', KEYS[1]", "'del', KEYS[1], 'k'", "unpack(ARGV)",
            "'del', KEYS[1], unpack(ARGV)", "'mset', KEYS[1], unpack(ARGV)", "'mset', KEYS[1], ...",
            "'mset', KEYS[1], f'x'", "'mset', KEYS[1], 1, 'k', 2", "'smove', KEYS[1], ARGV[1]",
            "'smove', KEYS[1]", "'sort', KEYS[1], 'get', '*'", "'keys', KEYS[1]", "'time'",
            "'publish', KEYS[1], 1", "'spublish', KEYS[1], 1", "'select', 1", "'move', KEYS[1], 1",
            "'zunionstore', KEYS[1], 1, 'k'", "'georadius', KEYS[1], 0, 0, 1, 'm', 'store', 'k'",
            "'object', KEYS[1], 'k'", "'json.get', KEYS[1]", "'no-such', KEYS[1]",
            "'rename', KEYS[1], KEYS[2]", "'renamenx', KEYS[1], KEYS[2]",  # time series rules
        )
    ),
    *(
        f"{change} redis.call('get', KEYS[1])"
        for change in (
            "KEYS[1] = 'k'", "KEYS[1], x = 'k', 1", "x, KEYS[1] = 1, 'k'", "local KEYS = ARGV",
            "table.insert(KEYS, 1, 'k')", "local t = KEYS t[1] = 'k'", "for _, KEYS in f do end",
            "f(function() KEYS[1] = 'k' end)", "_G.KEYS[1] = 'k'", "-- \rKEYS[1] = 'k'\n",
            "x = '\\\\' KEYS[1] = 'k' --'\n", "local KEYS = KEYS[1]",
        )
    ),
    *(
        f"local k = KEYS[1] {change} {GET}"
        for change in (
            "k = 'x'", "k, x = 'x', 1", "x, k = 1, 'x'", "local k = 'x'", "local k", ".. 'x'",
            "or 'x'", ":upper()", "local x, k = KEYS[1], 'x'", "f(function() k = 'x' end)",
            "f{function() if x then k = 'x' end end}", "(f)()", "repeat k = 'x' until true",
        )
    ),
    f"local k = KEYS[1] for k in f do {GET} end",
    f"local k = KEYS[1] for _, k in f do {GET} end",
    f"local k = KEYS[1] f(function(k) {GET} end)",
    f"local k = KEYS[1] function t.a:b(x, k) {GET} end",
    "local self = KEYS[1] function t:m() redis.call('get', self) end t.m('k')",
    "do local _VERSION = KEYS[1] end redis.call('get', _VERSION)",
    "local call = redis.call call('get', 'k')",
    "redis['call']('get', 'k')",
    "pcall(redis.call, 'get', 'k')",
    "server.call('get', 'k')",
    "loadstring(ARGV[1])()",
    "math.randomseed(1)",
    "math['rand' .. 'om']()",
    "redis.set_repl(redis.REPL_NONE)",
    "redis.call('get', KEYS[1]",
    "end",
]  # fmt: skip


def is_confined(script: str) -> bool:
    return uses_only_keys(script.encode(), Confinement(TABLE).key_range)


def test_common_scripts_are_confined():
    assert [script for script in CONFINED if not is_confined(script)] == []


def test_scripts_that_may_use_anything_else_are_not():
    assert [script for script in UNCONFINED if is_confined(script)] == []


@pytest.mark.parametrize("script", CONFINED[1:])
def test_any_fragment_gets_an_answer(script):
    for end in range(len(script)):
        assert {is_confined(script[:end]), is_confined(script[end:])} <= {False, True}


def test_the_proof_knows_every_global_of_the_sandbox():
    world = calm_world(1, CALM)
    client = Connection(world, 1)
    client.send(("EVAL", "local t = {} for name in pairs(_G) do t[#t + 1] = name end return t", 0))
    rest(world)
    names = set(client.replies.split(b"\r\n")[2::2])
    assert b"unpack" in names
    assert names - HARMLESS_GLOBALS - UNSAFE_NAMES == {b"KEYS", b"redis"}
