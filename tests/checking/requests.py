"""The requests of the checking workload, by the commit path that they take on several shards.

A request is a generator. It yields its commands, and gets their replies if they succeed.
"""

from __future__ import annotations

from collections import defaultdict
from functools import partial

from tests.checking.bank import Payment
from tests.checking.ledger import Write

ACCOUNTS = 4
PATHS = defaultdict(list)
BLOCK_SECONDS = "0.05"
LARGE_BYTES = 70_000  # too large for a batch
# Its keys are a log, a balance and coins for each account. Those that KEYS lacks follow in ARGV.
PAY_IF_RICHER = """
local keys, token, amount = {unpack(KEYS)}, ARGV[1], tonumber(ARGV[2])
for i = 5, #ARGV do keys[#keys + 1] = ARGV[i] end
local function balance(key) return tonumber(redis.call('GET', key) or 0) end
if balance(keys[2]) < balance(keys[5]) then amount = 0 end
local reply = {
    redis.call('RPUSH', keys[1], token), redis.call('INCRBYFLOAT', keys[2], 0 - amount),
    redis.call('RPUSH', keys[4], token), redis.call('INCRBYFLOAT', keys[5], amount)}
if ARGV[3] == '1' then redis.call('SADD', keys[6], redis.call('SPOP', keys[3]) or token) end
redis.call('PUBLISH', ARGV[4], token)
"""
PUBLISH = "redis.call('PUBLISH', ARGV[4], ARGV[2])"
DEPOSIT = """local reply = {
    redis.call('RPUSH', ARGV[1] .. 'log', ARGV[2]),
    redis.call('INCRBYFLOAT', ARGV[1] .. 'balance', ARGV[3])}"""
# Without a shebang, a script is refused only at its first write, so it must not publish before it.
DEPOSITS = f"#!lua\n{PUBLISH} {DEPOSIT} return reply", f"{DEPOSIT} {PUBLISH} return reply"
SLOW_SECONDS = 0.8  # longer than other messages wait for a shard
SPIN = """
local started = os.clock()
repeat until os.clock() - started >= tonumber(ARGV[1])
"""
CREATE_ONCE = """
if redis.call('SETNX', KEYS[1], 1) == 1 then redis.call('SETRANGE', KEYS[2], ARGV[1], 'x') end
"""


def path(name):
    def register(request):
        PATHS[name].append(request)
        return request

    return register


def _begin(load, random, *places, chosen=None):
    chosen = tuple(random.sample(range(ACCOUNTS), 2)) if chosen is None else chosen
    write = load.ledger.begin(*((load.key(at, "log"),) for at in chosen), *places)
    load.payments[write.token] = payment = Payment(write, chosen, random.randint(1, 100))
    return payment


def _send(payment, commands):
    *_, reply = yield payment.write, commands
    pairs = range(0, 2 * len(payment.accounts), 2)
    payment.reply = [(int(reply[at]), float(reply[at + 1])) for at in pairs]


def _block(load, payment, *more, before=()):
    """Pay in a MULTI block. INCRBYFLOAT replicates as its result, so it spreads what it read."""
    commands = []
    for at in payment.accounts:
        amount = payment.amount if at == payment.accounts[-1] else -payment.amount
        commands.append(("RPUSH", load.key(at, "log"), payment.write.token))
        commands.append(("INCRBYFLOAT", load.key(at, "balance"), amount))
    return _send(payment, [*before, ("MULTI",), *commands, *more, ("EXEC",)])


def _announcements(load, random, payment):
    """Commands that tell of a payment: by a message, a keyspace event or waking a client."""
    token, at = payment.write.token, random.choice(payment.accounts)
    receipt = load.key(at, f"receipt:{token}")
    return random.choice(
        [
            [],
            [("PUBLISH", load.channel, token)],
            [("PUBLISH", load.channel, token)],
            [("SET", receipt, 1), ("DEL", receipt)],
            [("RPUSH", load.mailboxes[at % 2], token)],
        ]
    )


def _script(load, random, declared, ending=""):
    payment = _begin(load, random)
    payment.is_conditional, payment.moves_coin = True, random.random() < 0.3
    keys = [load.key(at, name) for at in payment.accounts for name in ("log", "balance", "coins")]
    args = payment.write.token, payment.amount, int(payment.moves_coin), load.channel
    text = f"{PAY_IF_RICHER} {ending} return reply"
    return _send(payment, [("EVAL", text, declared, *keys[:declared], *args, *keys[declared:])])


def deposit(account, load, random):
    return _block(load, _begin(load, random, chosen=(account,)))


PATHS["one shard"] = [partial(deposit, at) for at in range(ACCOUNTS)]
PATHS |= {f"account {at}": [request] for at, request in enumerate(PATHS["one shard"])}


@path("read")
def audit(load, random):
    chosen, reads = random.sample(range(ACCOUNTS), random.randint(1, 2)), []
    for at in chosen:
        reads += [("LINDEX", load.key(at, "log"), -1), ("GET", load.key(at, "balance"))]
    *_, reply = yield None, [("MULTI",), *reads, ("EXEC",)]
    seen = {at: (reply[2 * i], float(reply[2 * i + 1] or 0)) for i, at in enumerate(chosen)}
    load.audits.append(seen)
    for token in filter(None, reply[::2]):
        load.observe(token, "a reader")


@path("bundle")
def transfer(load, random):
    payment = _begin(load, random)
    return _block(load, payment, *_announcements(load, random, payment))


@path("messages")
def published_transfer(load, random):
    payment = _begin(load, random)
    return _block(load, payment, ("PUBLISH", load.channel, payment.write.token))


@path("one shard's messages")
def announcement(load, random):
    """It pays nothing and needs no locked key, so it can overtake a stalled shard's messages."""
    key = load.key(random.randrange(ACCOUNTS), "cold")
    write = _begin(load, random, (key,), chosen=()).write
    commands = ("RPUSH", key, write.token), ("PUBLISH", load.channel, write.token)
    yield write, [("MULTI",), *commands, ("EXEC",)]


@path("slow script")
def spin(load, random):
    yield None, [("EVAL", SPIN, 1, load.key(random.randrange(ACCOUNTS), "unlocked"), SLOW_SECONDS)]


@path("bundle")
def enqueue(load, random):
    payment = _begin(load, random, load.queue)
    return _block(load, payment, ("RPUSH", load.queue[0], payment.write.token))


@path("bundle")
def mirror(load, random):
    value = random.getrandbits(32)
    mset = "MSET", *(word for key in load.mirrors for word in (key, value))
    _, values = yield None, [mset, ("MGET", *load.mirrors)]
    assert len(set(values)) == 1, f"half an MSET: {values}"


@path("two phases")
def watched_transfer(load, random):
    payment = _begin(load, random)
    watch = "WATCH", load.key(payment.accounts[0], "unchanged")
    return _block(load, payment, *_announcements(load, random, payment), before=[watch])


@path("two phases")
def transfer_with_short_ttl(load, random):
    """These share a batch while they contend for an account."""
    payment = _begin(load, random)
    receipt = load.key(payment.accounts[0], f"receipt:{payment.write.token}")
    return _block(load, payment, ("SET", receipt, 1, "EX", 20), ("DEL", receipt))


@path("batch")
def script(load, random):
    return _script(load, random, 6)


@path("batch")
def script_with_undeclared_keys(load, random):
    return _script(load, random, 3)


@path("keyless")
def deposit_without_keys(load, random):
    """It needs a batch only until the worker has learned its shard."""
    account = random.randrange(ACCOUNTS)
    payment = _begin(load, random, chosen=(account,))
    args = load.key(account, ""), payment.write.token, payment.amount, load.channel
    return _send(payment, [("EVAL", random.choice(DEPOSITS), 0, *args)])


@path("batch")
def transfer_and_move(load, random):
    payment = _begin(load, random)
    move = "LMOVE", *load.queue, "LEFT", "RIGHT"
    return _block(load, payment, move, *_announcements(load, random, payment))


@path("pipelined calls")
def script_on_all_shards(load, random):
    return _script(load, random, 6, "redis.call('DBSIZE')")


@path("pipelined calls")
def transfer_move_and_count(load, random):
    payment = _begin(load, random)
    more = ("LMOVE", *load.queue, "LEFT", "RIGHT"), ("DBSIZE",)
    return _block(load, payment, *more, *_announcements(load, random, payment))


@path("plan")
def rename_large(load, random):
    marker, *names = load.large
    create = "EVAL", CREATE_ONCE, 2, marker, names[0], LARGE_BYTES
    *_, count = yield None, [create, ("RENAME", *random.sample(names, 2)), ("EXISTS", *names)]
    assert count == "1", f"a renamed key exists {count} times"


@path("blocking")
def pop(load, random):
    command = random.choice([("BLPOP", *load.mailboxes), ("BLMOVE", *load.queue, "LEFT", "RIGHT")])
    write = Write("", ())
    (reply,) = yield write, [(*command, BLOCK_SECONDS)]
    if reply is not None:
        write.token = reply[1] if command[0] == "BLPOP" else reply
        load.observe(write.token, "a woken client")
        load.pops.append(write)


@path("cold key")
def append(load, random):
    """No transaction locks these keys, so they take writes while another shard is stalled."""
    key = load.key(random.randrange(ACCOUNTS), "cold")
    write = load.ledger.begin((key,))
    yield write, [("RPUSH", key, write.token)]
