"""Random scripts and MULTI blocks, for comparing results with Redis.

The server usually batches several cross-shard requests into one transaction. The scripts and blocks
made here cannot be batched, so each runs by itself.
"""

from random import Random

UNBATCHABLE = "redis.call('move', 'nothing', 1) "
KEYS = 12
"""The number of keys of each type."""

# `i` is the loop counter and `v` the last value that was read. S, L, T and Z name keys by number.
PRELUDE = f"""
local out, v, i = {{}}, 0, 0
local function name(type) return function(n) return type .. n % {KEYS} end end
local S, L, T, Z = name('s'), name('l'), name('t'), name('z')
local function see(r)
    if type(r) == 'table' then r = r.err or r.ok or r.double or cjson.encode(r) end
    out[#out + 1] = tostring(r)
    v = tonumber(r) or #tostring(r)
    return r
end
math.randomseed(1)
"""
CALLS = (
    "'get', S(@)",
    "'get', S(@)",
    "'set', S(@), @",
    "'set', S(@), @, 'nx'",
    "'incrby', S(@), @ % 5",
    "'del', S(@)",
    "'exists', S(@), L(@), S(@)",
    "'mget', S(@), S(@), S(@), L(@)",
    "'mset', S(@), @, S(@), @, S(@), 1",
    "'unlink', S(@), T(@), S(@)",
    "'msetnx', S(@), 1, S(@), 2",
    "'copy', S(@), S(@) .. 'c', 'replace'",
    "'rpush', L(@), @, @",
    "'lpop', L(@)",
    "'lrange', L(@), 0, 3",
    "'rpoplpush', L(@), L(@)",
    "'lmove', L(@), L(@), 'left', 'right'",
    "'sadd', T(@), @",
    "'smove', T(@), T(@), @",
    "'sunionstore', T(@), T(@), T(@)",
    "'sintercard', 2, T(@), T(@)",
    "'zunionstore', Z(@), 2, Z(@), T(@), 'aggregate', 'max'",
    "'zadd', Z(@), @, @",
    "'zscore', Z(@), @",
    "'publish', 'news', @",
    "'echo', @",
)
FALLIBLE = (
    "'rename', S(@), S(@)",
    "'rename', L(@), L(@)",
    "'renamenx', S(@), S(@)",
    "'incr', L(@)",
    "'rpoplpush', L(@), S(@) .. 'c'",
    "'lmove', L(@), L(@), 'left', 'up'",
    "'mset', S(@), 1, S(@)",
)
RARE = (
    "while see(redis.call('lpop', L(#))) do redis.call('incr', S(@)) end",
    "while redis.call('rpoplpush', L(0), L(1 + # % 9)) do v = v + 1 end",
    "do local k = T(@) while true do local m = redis.call('spop', k) if not m then break end "
    "redis.call('hincrby', 'popped', m, 1) end end",
    "do local all = redis.call('keys', 's?') table.sort(all) "
    "for _, k in ipairs(all) do see(redis.call('get', k)) end end",
    "see(redis.call('dbsize'))",
    "redis.call('select', @ % 2)",
    "redis.setresp(2 + @ % 2)",
    "if v == # then error('midway') end",
    "if v == # then return out end",
)


def fill(rng: Random):
    yield ("FLUSHALL",)
    for n in range(KEYS):
        yield "SET", f"s{rng.randrange(KEYS)}", rng.randrange(9)
        yield "RPUSH", f"l{n}", *rng.choices(range(9), k=rng.choice([1, 3, 40]))
        yield "SADD", f"t{n}", *rng.choices(range(30), k=rng.choice([1, 20]))


def expand(rng: Random, text: str) -> str:
    """Replace each # with a random constant, and each @ with a random numeric Lua expression."""
    numbers = "#", "#", "i", "(i + #)", "v", "math.random(9)"
    text = "".join(rng.choice(numbers) if letter == "@" else letter for letter in text)
    return "".join(str(rng.randrange(KEYS)) if letter == "#" else letter for letter in text)


def statements(rng: Random, depth: int = 0) -> str:
    return "\n".join(statement(rng, depth) for _ in range(rng.randint(1, 3 if depth else 6)))


def statement(rng: Random, depth: int) -> str:
    draw = rng.random()
    if depth == 0 and draw < 0.4:
        return f"for i = 1, {rng.choice([3, 10, 40])} do {statements(rng, 1)} end"
    if depth < 2 and draw > 0.85:
        return f"if v % 2 == 0 then {statements(rng, 2)} else {statements(rng, 2)} end"
    if rng.random() < 0.15:
        return expand(rng, rng.choice(RARE))
    call = f"redis.call({rng.choice(CALLS)})"
    if rng.random() < 0.25:
        forms = "redis.pcall(%s)", "(pcall(redis.call, %s)) and 1", "redis.call(%s)"
        call = rng.choices(forms, [6, 2, 1])[0] % rng.choice(FALLIBLE)
    return expand(rng, rng.choice(["see(%s)", "do local _ = %s end"]) % call)


def script(rng: Random) -> str:
    return f"{UNBATCHABLE}{PRELUDE}{statements(rng)}\nreturn out"


def command(rng: Random) -> list[str]:
    words = rng.choice(CALLS + FALLIBLE * 2).replace(" .. ", "").replace(" % 5", "").lower()
    return expand(rng, words.translate(str.maketrans("@", "#", "'()"))).split(", ")


def request(rng: Random) -> list[tuple]:
    """Return the commands for one random request: an EVAL, an FCALL or a MULTI block.

    The EVAL may be repeated. The FCALL follows the FUNCTION LOAD that defines its function.
    """
    keys = [f"s{n}" for n in range(rng.choice([0, 1, 4]))]
    draw = rng.random()
    if draw < 0.55:
        return [("EVAL", script(rng), len(keys), *keys)] * rng.choice([1, 2, 4])
    if draw < 0.7:
        library = f"#!lua name=lib\nredis.register_function('f', function() {script(rng)} end)"
        return [("FUNCTION", "LOAD", "REPLACE", library), ("FCALL", "f", len(keys), *keys)]
    block = [
        ("EVAL", script(rng), 0) if rng.random() < 0.05 else tuple(command(rng))
        for _ in range(rng.choice([5, 30]))
    ]
    return [("MULTI",), ("MOVE", "nothing", 1), *block, ("EXEC",)]
