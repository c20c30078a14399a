"""Runs FT.AGGREGATE, FT.CURSOR and FT.HYBRID on in-process shards, and merges the replies."""

import zlib

from protocol.errors import CommandError
from protocol.merges import merge_fan_out
from tests.support.resp_client import parse
from tests.support.shard import Shard, call_in


def encode(word):
    return word if isinstance(word, bytes) else str(word).encode()


def plain(node):
    if node.kind == "-":
        raise CommandError(node.value)
    if isinstance(node.value, list):
        return [plain(child) for child in node.value]
    return int(node.value) if node.kind == ":" else node.value


def named(rows):
    return [dict(zip(map(bytes.decode, row[::2]), row[1::2], strict=True)) for row in rows]


class Shards:
    """A sharded search index for tests: `count` in-process shards whose replies are merged.

    `schema` is the FT.CREATE command. `documents` maps each hash key to its fields.
    """

    def __init__(self, count, schema, documents):
        self.shards = [Shard() for _ in range(count)]
        # Some commands send the shards several requests in turn. Tests can set this hook, which is
        # called with each request just before the shards run it.
        self.before_round = lambda request: None
        for shard in self.shards:
            assert shard.call(*schema) == b"+OK\r\n"
        for key, fields in documents.items():
            self.write("HSET", key, *(word for pair in fields.items() for word in pair))

    def write(self, name, key, *words):
        shard = self.shards[zlib.crc32(encode(key)) % len(self.shards)]
        return plain(parse(shard.call(name, key, *map(encode, words))))

    def call(self, name, *words):
        return plain(parse(self._reply(name, [encode(word) for word in (name, *words)])))

    def _reply(self, name, args):
        if len(self.shards) == 1:
            return call_in(self.shards[0].context, *args)
        strategy = self.shards[0].context.table[name].cross
        if not strategy.rounds.when(args):
            replies = [call_in(shard.context, strategy.partial, *args[1:]) for shard in self.shards]
            return merge_fan_out(strategy, args, replies)
        exchange, replies = strategy.rounds.start(args, 2), None
        while True:
            try:
                request, is_first_only = exchange.send(replies)
            except StopIteration as stop:
                return stop.value
            self.before_round(request)
            asked = self.shards[:1] if is_first_only else self.shards
            replies = [call_in(shard.context, *request) for shard in asked]
            if errors := [reply for reply in replies if reply.startswith(b"-")]:
                return errors[0]
