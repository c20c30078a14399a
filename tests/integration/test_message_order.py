"""A client's messages arrive in the order in which it pipelined them, however it published them."""

from __future__ import annotations

import contextlib
import itertools
from concurrent.futures import ThreadPoolExecutor
from random import Random

import pytest

from tests.support.replicas import follow, running
from tests.support.resp_client import parse

pytestmark = pytest.mark.long

SEND = "return redis.call(ARGV[1], ARGV[2], ARGV[3])"
WRITE = f"for _, key in ipairs(KEYS) do redis.call('SET', key, 1) end {SEND}"
WORDS = {
    "send": SEND,
    "write": WRITE,
    "stray": f"redis.call('SET', ARGV[4], 1) {SEND}",
    "hosted": f"redis.call('DBSIZE') {SEND}",
    "confined": "return redis.call('SET', KEYS[1], 1)",
    "large": "x" * 300_000,
}
LIBRARY = f"#!lua name=lib\nredis.register_function('f', function(KEYS, ARGV) {WRITE} end)"
# `!` is the next message, and `k` a random key.
WAYS = [
    "!",
    "SET k 1; !",
    "MSET k 1 k 1; !",
    "EVAL confined 1 k; !",
    "MULTI; !; !; EXEC",
    "MULTI; SET k 1; !; EXEC",
    "MULTI; !; GET k; EXEC",
    "MULTI; SET k 1; !; SET k 1; !; EXEC",
    "MULTI; !; MSET k 1 k 1; !; DEL k k; EXEC",
    "MULTI; !; COPY k k REPLACE; !; EXEC",
    "MULTI; !; DBSIZE; !; EXEC",
    "MULTI; SET k large; !; EXEC",
    "WATCH k; MULTI; !; EXEC",
    "MULTI; EVAL write 1 k !; EXEC",
    "MULTI; !; EVAL write 1 k !; EVAL write 1 k !; !; EXEC",
    "EVAL send 0 !",
    "EVAL write 1 k !",
    "EVAL write 2 k k !",
    "EVAL stray 1 k ! k",
    "EVAL stray 0 ! k",
    "EVAL hosted 0 !",
    "FCALL f 1 k !",
]


@pytest.fixture(scope="module", params=["plain", "durable"])
def servers(request):
    """The server to publish on, and its replica if it has one."""
    if request.param == "plain":
        with running(shards=4) as server:
            yield [server]
    else:
        with running("--appendonly", "yes", shards=4) as server, running(shards=3) as replica:
            follow(replica, server)
            yield [server, replica]


def check_order(servers, ways, verbs, seed=0):
    random, sent = Random(seed), []
    channels = [f"{name}{seed}" for name in "abcd"]

    def expand(word, way):
        if word == "!":
            sent.append(way)
            return [random.choice(verbs), random.choice(channels), len(sent) - 1]
        return [f"key{random.randrange(16)}" if word == "k" else WORDS.get(word, word)]

    commands = [
        [part for word in command.split() for part in expand(word, way)]
        for way in ways
        for command in way.split("; ")
    ]
    with contextlib.ExitStack() as stack:
        publisher, *subscribers = (
            stack.enter_context(server.client(60)) for server in (servers[0], *servers)
        )
        for subscriber in subscribers:
            subscriber.pipeline(itertools.product(("SUBSCRIBE", "SSUBSCRIBE"), channels))
        publisher.call("FUNCTION", "LOAD", "REPLACE", LIBRARY)
        assert not [reply for reply in publisher.pipeline(commands) if b"-" in reply[:1]]
        for subscriber in subscribers:
            order = [int(parse(one).value[-1].value) for one in subscriber.read_replies(len(sent))]
            overtaken = {(sent[b], sent[a]) for a, b in itertools.pairwise(order) if a > b}
            assert order == list(range(len(sent))), sorted(overtaken)


@pytest.mark.parametrize("verbs", ["PUBLISH", "SPUBLISH", "PUBLISH SPUBLISH"])
def test_one_way_of_publishing_keeps_the_order(servers, verbs):
    for way in WAYS:
        check_order(servers, [way] * 30, verbs.split())


@pytest.mark.sample(verbs="PUBLISH SPUBLISH")
@pytest.mark.parametrize("verbs", ["PUBLISH", "SPUBLISH", "PUBLISH SPUBLISH"])
def test_every_pair_of_ways_keeps_the_order(servers, verbs):
    for first in WAYS:
        check_order(servers, [way for second in WAYS for way in (first, second)], verbs.split())


def test_publishers_that_contend_for_keys_each_keep_their_order(servers):
    def publish(seed):
        ways = Random(seed).choices([way for way in WAYS if "WATCH" not in way], k=150)
        ways = [way for way in ways for _ in range(seed % 3 + 1)]  # repeated requests form batches
        check_order(servers, ways, ["PUBLISH", "SPUBLISH"], seed)

    with ThreadPoolExecutor(6) as pool:
        list(pool.map(publish, range(6)))
