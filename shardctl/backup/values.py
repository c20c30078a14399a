"""Builds the commands that recreate a backup's keys, and compares their values with live ones."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import batched
from typing import Final

from persistence.aof.value_commands import value_commands
from persistence.rdb.dump import dump, is_intact, restore
from protocol.client.reply_reader import ReplyReader
from protocol.reply import Reply
from protocol.settings.words import text_of
from shards.inspect.digest_parts import EMPTY
from shards.inspect.value_digest import mix_value
from shards.keyspace.keyspace import Keyspace
from shards.lane.context import Context, Settings
from shards.modules.timeseries.model import AGGREGATORS, Links
from shards.modules.timeseries.view import SeriesView
from shards.views.hash import HashView
from shards.views.stream import HIGHEST, LOWEST, StreamView, strict_id

Command = Sequence[bytes]

SERIES: Final = b"TSDB-TYPE"
PIECE_BYTES: Final = 512 << 10
STREAM_PIECE_ENTRIES: Final = 64
SPLIT_BYTES: Final = 1 << 20
SPLIT_STREAM_BYTES: Final = 32 << 20
"""The size from which a stream is written by several commands instead of one RESTORE.

It exceeds SPLIT_BYTES because a stream decodes quickly, and only RESTORE keeps consumer idle times.
"""
SPLIT_STRING_BYTES: Final = 2 << 20
"""Likewise for a string. A server can compress one of up to 1 MB, but only if it arrives whole."""


class Values:
    """Reads the keys of one database of a loaded backup, and builds commands to recreate them."""

    def __init__(self, context: Context, database: int, *, compresses: bool = False) -> None:
        self._compresses = compresses
        self.database, self.keyspace, self._context = database, context.keyspace, context
        self._scratch = Context(Keyspace(1), Settings({}), None, 1)  # type: ignore[arg-type]
        self._scratch.keyspace.now_ms = 0  # nothing expires here

    @property
    def context(self) -> Context:
        self._context.database = self.database
        return self._context

    def type(self, key: bytes) -> bytes:
        return self.keyspace.type(self.database, key) or b"none"

    def size(self, key: bytes) -> int:
        """Return a key's memory without compression."""
        return self.keyspace.copy_bytes(self.database, key)

    def memory(self, key: bytes) -> int:
        """Return a key's memory on the server, which compresses if the loaded backup does."""
        if self._compresses:
            return self.keyspace.memory_usage(self.database, key) or 0
        return self.size(key)

    def deadline_ms(self, key: bytes) -> int:
        """Return a key's expiry in Unix ms, or 0 if it has none."""
        return max(self.keyspace.expire_ms(self.database, key) or 0, 0)

    def equals(self, key: bytes, payload: bytes, *, ttls: bool) -> bool:
        """Return whether the DUMP `payload` holds the same value as the backup's `key`. O(size)

        Differences in encoding, or in the order of an unordered type's elements, are ignored. So
        are compaction rules, which DUMP omits, and the TTLs of hash fields unless `ttls` is set.
        """
        if payload == dump(self.context, key):
            return True
        other = restore(self._scratch, key, payload) if is_intact(payload) else None
        if other is None:
            return False
        other.put()
        theirs, ours = SeriesView.find(self._scratch, key), SeriesView.find(self.context, key)
        if theirs is not None and ours is not None:
            theirs.links = ours.links
        state = _state(self._scratch, key, ttls)
        self._scratch.keyspace.delete(0, key)
        return state == _state(self.context, key, ttls)

    def has_rules(self, key: bytes, info: object) -> bool:
        """Return whether the backup's series `key` has the source and rules in a TS.INFO reply."""
        if not isinstance(info, list):
            return False
        fields: dict[str, object] = dict(zip(info[::2], info[1::2], strict=True))
        source, rules = self._links(key)
        if source is not None and key not in self._links(source).destinations:
            source = None  # a link counts only while both series name each other
        return fields["sourceKey"] == (source and text_of(source)) and fields["rules"] == [
            [text_of(x.destination), x.duration, text_of(AGGREGATORS[x.kind]).upper(), x.alignment]
            for x in rules
            if self._links(x.destination).source == key
        ]

    def _links(self, key: bytes) -> Links:
        series = SeriesView.find(self.context, key)
        return Links() if series is None else Links.unpack(series.links)

    def restore_command(self, key: bytes, name: bytes) -> list[bytes]:
        payload = dump(self.context, key) or b""
        return [b"RESTORE", name, b"%d" % self.deadline_ms(key), payload, b"ABSTTL"]

    def commands(self, key: bytes, name: bytes) -> Iterator[Command]:
        """Return the commands that create the backup's `key` on a server under the name `name`.

        A large value is written by several commands, so that no shard stalls.
        """
        size, later = self.size(key), {b"stream": SPLIT_STREAM_BYTES, b"string": SPLIT_STRING_BYTES}
        if size >= SPLIT_BYTES and size >= later.get(self.type(key), 0):
            return self.pieces(key, name)
        return iter([self.restore_command(key, name)])

    def pieces(self, key: bytes, name: bytes) -> Iterator[Command]:
        kind = self.type(key)
        if kind == b"string":
            value = self.context.read_string(key) or b""
            for at in reversed(range(0, len(value), PIECE_BYTES)):  # backwards: one allocation
                yield b"SETRANGE", name, b"%d" % at, value[at : at + PIECE_BYTES]
        elif kind == b"stream":
            yield from self._stream_pieces(key, name)
        elif (commands := value_commands(self.context, key)) is not None:
            for verb, _, *items in commands:
                yield from _split(verb, name, items)
        else:
            yield self.restore_command(key, name)
        if deadline := self.deadline_ms(key):
            yield b"PEXPIREAT", name, b"%d" % deadline

    def _stream_pieces(self, key: bytes, name: bytes) -> Iterator[Command]:
        view = StreamView.open(self.context, key)
        assert view is not None
        reader, start = ReplyReader(bytes, ValueError, 1 << 40, 4), LOWEST
        while True:
            view.reply_range(reply := Reply(), start, HIGHEST, STREAM_PIECE_ENTRIES + 1)
            (entries,) = reader.feed(reply.take())
            for id, fields in entries[:STREAM_PIECE_ENTRIES]:
                yield b"XADD", name, id, *fields
            if len(entries) <= STREAM_PIECE_ENTRIES:
                break
            start = strict_id(entries[-1][0])
        counters = b"ENTRIESADDED", b"%d" % view.entries_added, b"MAXDELETEDID"
        yield b"XSETID", name, b"%d-%d" % view.last_id, *counters, b"%d-%d" % view.max_deleted_id
        for group, *_ in view.groups():
            last, read = view.group_position(group)
            yield b"XGROUP", b"CREATE", name, group, b"%d-%d" % last, b"ENTRIESREAD", b"%d" % read
            for consumer, *_ in view.consumers(group):
                yield b"XGROUP", b"CREATECONSUMER", name, group, consumer
            for pending, consumer, time_ms, deliveries in view.pending_range(group):
                claim = b"XCLAIM", name, group, consumer, b"0", b"%d-%d" % pending, b"FORCE"
                yield *claim, b"JUSTID", b"TIME", b"%d" % time_ms, b"RETRYCOUNT", b"%d" % deliveries


def _state(context: Context, key: bytes, ttls: bool) -> list[object]:
    """Return a value's digest, followed by the state that the digest leaves out.

    Idle times and delivery counts are not included, because replication does not preserve them.
    """
    state: list[object] = [mix_value(context, key, EMPTY)]
    kind = context.type(key)
    if kind == b"hash" and ttls and (fields := HashView.open(context, key)).has_deadlines:
        state += sorted((name, at) for name, _ in fields.items() if (at := fields.deadline(name)))
    elif kind == b"stream" and (stream := StreamView.open(context, key)) is not None:
        state.append(stream.last_id)
        for group, _, _, last_id, *_ in stream.groups():
            state.append((group, last_id, [one[:2] for one in stream.pending_range(group)]))
    return state


def _split(verb: bytes, name: bytes, items: list[bytes]) -> Iterator[Command]:
    """Yield the command `verb name *items`, or several commands if `items` is large.

    Each of those adds one element, such as a list item or a hash field with its value.
    """
    if verb == b"HPEXPIREAT" or sum(map(len, items)) <= PIECE_BYTES:
        yield verb, name, *items
    else:
        step = 2 if verb in (b"HMSET", b"ZADD") else 1
        yield from ((verb, name, *some) for some in batched(items, step, strict=False))
