"""A workload whose final values show whether its transactions were atomic, ordered and durable.

Each transaction appends one token to a few hot keys. The token names those keys, and APPEND's reply
says where it went.
"""

import contextlib
import itertools
import threading
from collections import defaultdict
from graphlib import CycleError, TopologicalSorter

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from tests.support.slots import SLOTS, slot


class Tokens:
    def __init__(self, shards, count, chance):
        names = (b"t%d" % number for number in itertools.count())
        self.keys = [
            next(name for name in names if slot(name) * shards // SLOTS == at % shards)
            for at in range(count)
        ]
        self.chance = chance
        self.numbers = itertools.count()
        self.acknowledged = []  # (token, the length of each of its keys after it)

    def new(self):
        keys = self.chance.sample(self.keys, self.chance.choice([1, 2, 2, 3, 4]))
        return b"%d,%b;" % (next(self.numbers), b",".join(keys))

    def check(self, values, durable=None):
        """Check {key: value}. The first `durable` acknowledged tokens must be there; None: all."""
        ends, order = defaultdict(dict), TopologicalSorter()
        for key, value in values.items():
            tokens = [token + b";" for token in (value or b"").split(b";")[:-1]]
            assert len(tokens) == len(set(tokens)), f"a write to {key} ran twice"
            for token, end in zip(tokens, itertools.accumulate(map(len, tokens)), strict=True):
                ends[token][key] = end
            for earlier, later in itertools.pairwise(tokens):
                order.add(later, earlier)
        for token, found in ends.items():
            assert found.keys() == set(keys_of(token)), f"half a transaction: {token}"
        try:
            order.prepare()
        except CycleError as error:
            raise AssertionError(f"the keys disagree on the order of {error.args[1]}") from None
        for token, _ in self.acknowledged[:durable]:
            assert token in ends, f"an acknowledged write is lost: {token}"
        for token, lengths in self.acknowledged:
            if token in ends:
                found = [ends[token][key] for key in keys_of(token)]
                assert found == lengths, f"a write that {token} has seen is lost"


def keys_of(token):
    return token[:-1].split(b",")[1:]


def calls_of(token):
    calls = [("APPEND", key, token) for key in keys_of(token)]
    return [("MULTI",), *calls, ("EXEC",)] if len(calls) > 1 else calls


def _send_default_pipeline(client, tokens):
    token = tokens.new()
    copies = [b"copy of " + key for key in tokens.keys]
    pipeline = client.pipeline().mget(copies).delete(*copies).mset(dict.fromkeys(copies, token))
    for key in keys_of(token):
        pipeline.append(key, token)
    before, deleted, _, *lengths = pipeline.execute()
    assert len(set(before)) == 1, f"half an MSET: {before}"
    assert deleted == (len(copies) if before[0] else 0)
    tokens.acknowledged.append((token, lengths))


def _send_many(client, tokens):
    sent = [tokens.new() for _ in range(tokens.chance.randint(2, 16))]
    pipeline = client.pipeline(transaction=False)
    for call in (call for token in sent for call in calls_of(token)):
        pipeline.execute_command(*call)
    replies = iter(pipeline.execute())
    for token in sent:
        *_, last = (next(replies) for _ in calls_of(token))
        tokens.acknowledged.append((token, last if isinstance(last, list) else [last]))


@contextlib.contextmanager
def writers(server, tokens, count, on_acknowledged=int):
    """Run redis-py clients until the block ends. They reconnect, but never repeat a request."""
    is_over, failures = threading.Event(), []

    def write():
        options = {**server.redis_options(), "socket_timeout": 60, "retry": Retry(NoBackoff(), 0)}
        with redis.Redis(**options) as client:
            while not is_over.is_set():
                try:
                    tokens.chance.choice([_send_default_pipeline, _send_many])(client, tokens)
                    on_acknowledged()
                except redis.ConnectionError, redis.exceptions.ExecAbortError:  # also LOADING
                    is_over.wait(0.02)
                except Exception as error:
                    failures.append(error)
                    return

    threads = [threading.Thread(target=write) for _ in range(count)]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        is_over.set()
        for thread in threads:
            thread.join()
        assert not failures
