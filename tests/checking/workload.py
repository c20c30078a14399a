"""The checking workload's keys, its record of what clients saw, and the check of a server's data.

The ledger judges which writes may be missing, by the topology's promise. A write counts as
acknowledged once any client has seen it. The bank checks that those that survived fit one history.
"""

from __future__ import annotations

import itertools
import math
import re
from collections import Counter, defaultdict

from tests.checking.bank import Account, replay
from tests.checking.ledger import Ledger, Outcome
from tests.checking.requests import ACCOUNTS, LARGE_BYTES, PATHS
from tests.sentinel.fleet import plain
from tests.support.resp_client import parse
from tests.support.slots import SLOTS, slot

PIPELINE_MAX = 6
WAIT_MS = 200
REFUSAL = re.compile(
    rb"-(EXECABORT|LOADING|MISCONF|OOM|READONLY|MOVED|CLUSTERDOWN|TRYAGAIN|DAMAGED|STUCK|UNBLOCKED)"
)
GROUP_REFUSAL = re.compile(REFUSAL.pattern + rb"|-(NOREPLICAS|NOPRIMARY|BUSY)")
NO_SUCH_KEY = b"-ERR no such key"


def spread_tags():
    """Return a hash tag from each quarter of the slots. The first two are in different halves."""
    names = (f"account:{number}" for number in itertools.count())
    return [next(n for n in names if slot(n.encode()) * 4 // SLOTS == at) for at in (0, 3, 1, 2)]


class Workload:
    channel = "payments"
    subscription = "SUBSCRIBE", channel, "__keyevent@0__:set"

    def __init__(self, tags=None, refusal=REFUSAL):
        self._tags, self._refusal = tags or spread_tags(), refusal
        self.ledger, self.payments, self.audits, self.pops = Ledger(), {}, [], []
        self.served, self.observed = Counter(), Counter()
        self._announced = defaultdict(list)  # the writes that each listener has heard of, in order
        self.queue = self.key(0, "jobs"), self.key(1, "done")
        self.mailboxes, self.mirrors = self._each("mail")[:2], self._each("mirror")
        self.large = [self.key(0, "has large"), *self._each("large")[:2]]
        lists = *self._each("log"), *self._each("cold"), *self.queue, *self.mailboxes
        self._reads = {key: ("LRANGE", key, 0, -1) for key in lists}
        self._reads |= {key: ("GET", key) for key in (*self._each("balance"), *self.mirrors)}
        self._reads |= {key: ("SMEMBERS", key) for key in self._each("coins")}
        self._reads |= {key: ("STRLEN", key) for key in self.large}
        self.keys = list(self._reads)

    def key(self, account, name):
        return f"{{{self._tags[account]}}}{name}"

    def _each(self, name):
        return [self.key(at, name) for at in range(ACCOUNTS)]

    def forget(self):
        """Start over, after the server was emptied."""
        self.ledger.writes.clear()
        self.payments, self.audits, self.pops = {}, [], []

    def exchange(self, send, random, paths, wait_for=0, depth=PIPELINE_MAX):
        """Pipeline some requests of these paths, and return whether all of them were served.

        `send(*commands)` returns or yields the raw replies. With `wait_for`, a WAIT for that many
        replicas follows.
        """
        names = random.choices(paths, k=random.randint(1, depth))
        requests = [random.choice(PATHS[name])(self, random) for name in names]
        begun = [next(request) for request in requests]
        wait = [("WAIT", wait_for, WAIT_MS)] * bool(wait_for)
        replies = iter(send(*(one for _, commands in begun for one in commands), *wait))
        served = []
        for name, request, (write, commands) in zip(names, requests, begun, strict=True):
            if self._answer(request, write, commands, [next(replies) for _ in commands]):
                served.append(write)
                self.served[name] += 1
        if wait and next(replies) == b":%d\r\n" % wait_for:
            for write in filter(None, served):
                write.outcome = Outcome.CONFIRMED
        return len(served) == len(requests)

    def _answer(self, request, write, commands, replies):
        errors = re.findall(rb"^-[A-Z][^\r]*", b"".join(replies), re.MULTILINE)
        errors = [error for error in errors if error != NO_SUCH_KEY]
        assert all(map(self._refusal.match, errors)), f"{errors} in reply to {commands}"
        # A watch also fails when its shard restarts or its slot moves.
        is_aborted = commands[-1] == ("EXEC",) and replies[-1] == b"*-1\r\n"
        if write and (is_aborted or replies[-1].startswith(b"-")):
            write.answer(Outcome.REFUSED)
        if errors or is_aborted:
            return False
        if write:
            write.answer(Outcome.ACKNOWLEDGED)
        try:
            request.send([plain(parse(reply)) for reply in replies])
        except StopIteration:
            return True

    def observe(self, token, witness):
        self.observed[witness] += 1
        self.payments[token].write.observe(witness)

    def hear(self, push, listener=None):
        """Take a raw reply or message from a connection that has sent `subscription`."""
        match plain(parse(push)):
            case ["message", self.channel, token]:
                self.observe(token, "a subscriber")
            case ["message", _, key] if "}receipt:" in key:
                self.observe(token := key.rpartition(":")[2], "a keyspace event")
            case _:
                return
        if listener is not None:
            self._announced[listener].append(self.payments[token].write)

    def check_order(self):
        """Nothing that was sent after a reply may be heard before that request's messages."""
        assert self._announced
        for writes in self._announced.values():
            newest = writes[0]
            for write in writes:
                assert write.answered > newest.sent, f"{newest.token} overtook {write.token}"
                newest = max(newest, write, key=lambda one: one.sent)

    def read(self, client):
        """Return {key: value} as of one instant. Raises ConnectionRefusedError for an error."""
        *_, reply = client.pipeline([("MULTI",), *self._reads.values(), ("EXEC",)])
        if reply.startswith(b"-"):
            raise ConnectionRefusedError(reply)
        return dict(zip(self._reads, plain(parse(reply)), strict=True))

    def check(self, data, prefix_from=math.inf, *, is_copy=False, read_tokens=None):
        """Check the result of `read`, with no request in flight. See `Ledger.check`.

        `read_tokens` is needed if other writes share the ledger.
        """
        names = "log", "balance", "coins"
        stored = ([data[self.key(at, name)] for name in names] for at in range(ACCOUNTS))
        accounts = [Account(log, float(balance or 0), coins) for log, balance, coins in stored]
        replay(accounts, self.payments, self.audits)
        assert len({data[key] for key in self.mirrors}) == 1, "half an MSET"
        exists, *sizes = (int(data[key]) for key in self.large)
        assert sorted(sizes) == [0, exists * (LARGE_BYTES + 1)], f"half a RENAME: {sizes}"
        self._check_pops(data, prefix_from, is_copy)
        lists = {key: value for key, value in data.items() if isinstance(value, list)}
        self.ledger.check(read_tokens or (lambda _: lists), prefix_from, is_copy=is_copy)

    def _check_pops(self, data, prefix_from, is_copy):
        lasting = [
            pop for pop in self.pops if pop.answered < prefix_from and not self.ledger.may_lose(pop)
        ]
        waiting = [token for key in (self.queue[0], *self.mailboxes) for token in data[key]]
        counts = Counter([*waiting, *(pop.token for pop in lasting)])
        repeated = [token for token, count in counts.items() if count > 1]
        assert not repeated, f"popped elements came back: {repeated[:5]}"
        if not is_copy:
            self.pops = lasting
