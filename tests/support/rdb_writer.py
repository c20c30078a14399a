"""Generate random RDB files, valid or corrupt, to test the RDB loader.

It supports RDB versions up to 11, and is independent of the server's own writer. A corrupt file has
wrong numbers, such as lengths, counts or offsets. Everything around them is valid, so that the
loader gets far enough to use them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from random import Random
from struct import pack

from persistence.files.crc64 import checksum
from tests.probes.packed import compress

Value = tuple[int, bytes]
"""An RDB type and the encoded value."""

VERSIONS = 11
LENGTHS = [1, 2, 63, 64, 255, 16383, 16384, 65535, 1 << 20, (1 << 31) - 1, 1 << 31, (1 << 32) - 1]
LENGTHS += [1 << 32, (1 << 60) + 1, 1 << 61, (1 << 63) - 1, 1 << 63, (1 << 64) - 1]
"""Wrong lengths, which exceed the actual data or overflow when multiplied."""
NUMBERS = [0, 5, 12, 13, 127, 128, -1, -128, 300, 4095, -4096, 32767, 70_000, -8_388_608, 1 << 30]
NUMBERS += [-(1 << 31), 1 << 40, (1 << 63) - 1, -(1 << 63)]
"""Integers of every width that listpacks, ziplists and intsets can encode."""
WORDS = [b"", b"a", b"ab", b"A\xff\0", b"-0", b"007", b"nan", b"x" * 63, b"y" * 64, b"z" * 300]
WORDS += [b"%d" % number for number in NUMBERS]
SCORES = [b"0", b"1", b"1", b"2.5", b"-3", b"1e300", b"inf", b"-inf", b"3.0000000000000004"]
SINCE = {9: 2, 10: 2, 11: 2, 12: 2, 13: 4, 5: 8, 14: 7, 15: 9, 16: 10, 17: 10, 18: 10, 19: 10}
SINCE |= {20: 11, 21: 11}
"""The RDB version that introduced each type. The types of version 1 are omitted."""
AUX = [b"redis-ver", b"ctime", b"used-mem", b"aof-base", b"aof-preamble", b"%tool", b"other"]
AUX_VALUES = [b"1", b"7.2.4", b"1700000000", b"\xff\n", b"9" * 400, b"9" * 5000]
LIBRARY = b"#!lua name=%b\nredis.register_function('%b', function(keys) return 1 end)"
STRING_INTEGERS = [(0xC0, 1), (0xC1, 2), (0xC2, 4)]
LISTPACK_INTEGERS = [(0xF1, 2), (0xF2, 3), (0xF3, 4), (0xF4, 8)]
ZIPLIST_INTEGERS = [(0xFE, 1), (0xC0, 2), (0xF0, 3), (0xD0, 4), (0xE0, 8)]
END_MS = 4_000_000_000_000


def sealed(data: bytes) -> bytes:
    """Return `data` with its CRC64 appended."""
    return data + pack("<Q", checksum(data))


def integer(word: bytes) -> int | None:
    """Return the integer that Redis would store for this string, or None if it stays a string."""
    if len(word) > 20 or not word.removeprefix(b"-").isdigit():
        return None
    number = int(word)
    return number if b"%d" % number == word and -(1 << 63) <= number < 1 << 63 else None


def packed(number: int, forms: Sequence[tuple[int, int]], least: int = 0) -> bytes:
    """Encode `number` as a marker byte followed by a signed little-endian integer.

    `forms` lists (marker, size in bytes) pairs, and the first that fits is used. For example, 300
    with [(0xC0, 1), (0xC1, 2)] gives C1 2C 01. Pass `least` to require more than that many bytes.
    """
    mark, size = next(
        (mark, size)
        for mark, size in forms
        if size > least and -(1 << 8 * size - 1) <= number < 1 << 8 * size - 1
    )
    return bytes([mark]) + number.to_bytes(size, "little", signed=True)


class Writer:
    """Generates random RDB values and files.

    `lies` is the probability of corrupting each length, count or other number in the encoding. With
    0, the output is valid.
    """

    def __init__(self, chance: Random, lies: float = 0.0) -> None:
        self.chance = chance
        self.lies = lies
        self.version = VERSIONS

    def number(self, true: int, size: int = 8) -> int:
        """Return the correct value `true`, or a wrong one with probability `self.lies`.

        Either is truncated to `size` bytes.
        """
        if self.lies and self.chance.random() < self.lies:
            wrong = true + self.chance.choice([1, -1, 2, -2, 8, *LENGTHS])
            true = self.chance.choice([wrong, wrong, wrong - true, self.chance.getrandbits(16)])
        return true & ((1 << 8 * size) - 1)

    # Scalars

    def length(self, true: int) -> bytes:
        number = self.number(true)
        if number < 1 << 6:
            return bytes([number])
        if number < 1 << 14:
            return pack(">H", 0x4000 | number)
        if number < 1 << 32:
            return b"\x80" + pack(">I", number)
        return b"\x81" + pack(">Q", number)

    def string(self, data: bytes) -> bytes:
        """Encode a string in a random form that fits it: integer, LZF or raw."""
        number = integer(data)
        if number is not None and -(1 << 31) <= number < 1 << 31 and self.chance.random() < 0.7:
            return packed(number, STRING_INTEGERS)
        if len(data) > 20 and self.chance.random() < 0.5:
            small = compress(data)
            if small is not None:
                return b"\xc3" + self.length(len(small)) + self.length(len(data)) + small
        return self.length(len(data)) + data

    def strings(self, words: Iterable[bytes]) -> bytes:
        return b"".join(map(self.string, words))

    def counted(self, words: Sequence[bytes]) -> bytes:
        return self.length(len(words)) + self.strings(words)

    def id(self, ms: int, sequence: int) -> bytes:
        return pack(">QQ", self.number(ms), self.number(sequence))

    # Structures that are stored as a single string

    def listpack(self, words: Sequence[bytes]) -> bytes:
        entries = b"".join(map(self.listpack_entry, words))
        head = pack("<IH", self.number(len(entries) + 7, 4), self.number(len(words), 2))
        return head + entries + b"\xff"

    def listpack_entry(self, word: bytes) -> bytes:
        number = integer(word)
        n = len(word)
        if number is not None:
            # With `lies`, an integer may get a wider encoding than it needs.
            least = self.number(0, 1)
            if 0 <= number < 128 and not least:
                entry = bytes([number])
            elif -4096 <= number < 4096 and not least:
                entry = pack(">H", 0xC000 | (number & 0x1FFF))
            else:
                entry = packed(number, LISTPACK_INTEGERS, least % 8)
        elif n < 64:
            entry = bytes([0x80 | (self.number(n, 1) & 63)]) + word
        elif n < 4096:
            entry = pack(">H", 0xE000 | (self.number(n, 2) & 0xFFF)) + word
        else:
            entry = b"\xf0" + pack("<I", self.number(n, 4)) + word
        size = self.number(len(entry), 4)
        back = [size & 127]
        while size := size >> 7:
            back = [size & 127, back[0] | 128, *back[1:]]
        return entry + bytes(back)

    def ziplist(self, words: Sequence[bytes]) -> bytes:
        entries = b""
        before = last = 0
        for word in words:
            last = len(entries)
            entry = self.ziplist_entry(word, before)
            entries += entry
            before = len(entry)
        total, tail = self.number(len(entries) + 11, 4), self.number(10 + last, 4)
        return pack("<IIH", total, tail, self.number(len(words), 2)) + entries + b"\xff"

    def ziplist_entry(self, word: bytes, before: int) -> bytes:
        before = self.number(before, 4)
        head = bytes([before]) if before < 254 else b"\xfe" + pack("<I", before)
        number = integer(word)
        n = len(word)
        if number is None:
            if n < 64:
                return head + bytes([self.number(n, 1) & 63]) + word
            if n < 1 << 14:
                return head + pack(">H", 0x4000 | (self.number(n, 2) & 0x3FFF)) + word
            return head + b"\x80" + pack(">I", self.number(n, 4)) + word
        if 0 <= number <= 12:
            return head + bytes([0xF1 + number])
        return head + packed(number, ZIPLIST_INTEGERS)

    def zipmap(self, pairs: Sequence[bytes]) -> bytes:
        entries = b""
        for at, word in enumerate(pairs):
            n = self.number(len(word), 4)
            entries += bytes([n]) if n < 254 else b"\xfe" + pack("<I", n)
            unused = self.number(0, 1) if at % 2 else 0
            entries += bytes([unused] * (at % 2)) + word + b"?" * min(unused, 8)
        return bytes([self.number(min(len(pairs) // 2, 254), 1)]) + entries + b"\xff"

    def intset(self, numbers: Iterable[int]) -> bytes:
        numbers = sorted(numbers)
        size = next(n for n in (2, 4, 8) if all(-(1 << 8 * n - 1) <= i < 1 << 8 * n - 1
                                                for i in numbers))  # fmt: skip
        head = pack("<II", self.number(size, 4), self.number(len(numbers), 4))
        return head + b"".join(i.to_bytes(size, "little", signed=True) for i in numbers)

    # Values

    def kind(self, *kinds: int) -> int:
        """Return a random one of the RDB types `kinds` that exist in RDB version `self.version`."""
        return self.chance.choice([kind for kind in kinds if SINCE.get(kind, 1) <= self.version])

    def words(self) -> list[bytes]:
        """Return up to 20 distinct random strings."""
        count = self.chance.choice([1, 2, 3, 5, 8, 20])
        return self.chance.sample(WORDS, min(count, len(WORDS)))

    def text(self) -> Value:
        return 0, self.string(self.chance.choice(WORDS))

    def list(self) -> Value:
        words = self.words()
        kind = self.kind(1, 10, 14, 18)
        if kind == 1:
            return kind, self.counted(words)
        if kind == 10:
            return kind, self.string(self.ziplist(words))
        nodes = [words[at : at + 4] for at in range(0, len(words), 4)]
        if kind == 14:
            return kind, self.counted([self.ziplist(node) for node in nodes])
        content = b"".join(
            self.length(1) + self.string(node[0] or b"plain")
            if self.chance.random() < 0.1
            else self.length(2) + self.string(self.listpack(node))
            for node in nodes
        )
        return kind, self.length(len(nodes)) + content

    def set(self) -> Value:
        words = self.words()
        kind = self.kind(2, 11, 20)
        if kind == 2:
            return kind, self.counted(words)
        if kind == 11:
            return kind, self.string(self.intset(self.chance.sample(NUMBERS, len(words) // 2 + 1)))
        return kind, self.string(self.listpack(words))

    def zset(self) -> Value:
        words = self.words()
        scores = sorted((self.chance.choice(SCORES) for _ in words), key=float)
        kind = self.kind(3, 5, 12, 17)
        if kind == 3:
            special = {b"inf": b"\xfe", b"-inf": b"\xff"}
            pairs = [
                self.string(word) + special.get(score, bytes([self.number(len(score), 1)]) + score)
                for word, score in zip(words, scores, strict=True)
            ]
            return kind, self.length(len(pairs)) + b"".join(pairs)
        if kind == 5:
            pairs = [
                self.string(word) + pack("<d", float(score))
                for word, score in zip(words, scores, strict=True)
            ]
            return kind, self.length(len(pairs)) + b"".join(pairs)
        flat = [each for pair in zip(words, scores, strict=True) for each in pair]
        return kind, self.string(self.ziplist(flat) if kind == 12 else self.listpack(flat))

    def hash(self) -> Value:
        fields = self.words()
        flat = [each for field in fields for each in (field, self.chance.choice(WORDS))]
        kind = self.kind(4, 9, 13, 16)
        if kind == 4:
            return kind, self.length(len(fields)) + self.strings(flat)
        pack_pairs = {9: self.zipmap, 13: self.ziplist, 16: self.listpack}[kind]
        return kind, self.string(pack_pairs(flat))

    def stream(self) -> Value:
        """Return a stream with small nodes, deleted entries and groups with pending entries."""
        kind = self.kind(15, 19, 21)
        ids = [(ms, self.chance.randrange(3)) for ms in range(5, 5 + self.chance.choice([1, 3, 9]))]
        nodes = [ids[at : at + 4] for at in range(0, len(ids), 4)]
        content = self.length(len(nodes))
        live = []
        for node in nodes:
            packed, there = self.stream_node(node)
            live += there
            content += self.string(self.id(*node[0])) + self.string(packed)
        last = ids[-1]
        content += self.length(len(live)) + self.length(last[0]) + self.length(last[1])
        if kind != 15:
            numbers = [*live[0], 5, 0, len(ids)]  # first ID, max deleted ID, entries added
            content += b"".join(map(self.length, numbers))
        groups = [b"group", b"g2"][: self.chance.randrange(3)]
        content += self.length(len(groups))
        for group in groups:
            content += self.string(group) + self.length(last[0]) + self.length(last[1])
            if kind != 15:
                content += self.length(len(ids))
            content += self.pending(live[: self.chance.randrange(len(live) + 1)], kind)
        return kind, content

    def stream_node(self, ids: Sequence[tuple[int, int]]) -> tuple[bytes, list[tuple[int, int]]]:
        """Return a stream node's listpack, and the IDs of its entries that are not deleted."""
        base = ids[0]
        entries: list[int | bytes] = []
        live = []
        for at, (ms, sequence) in enumerate(ids):
            gone = at > 0 and self.chance.random() < 0.2
            same = self.chance.random() < 0.6
            head = [gone + 2 * same, ms - base[0], sequence - base[1]]
            entries += [self.signed(number) for number in head]
            entries += [b"1", b"2"] if same else [self.signed(1), b"field", b"value"]
            entries.append(self.signed(5 if same else 6))
            if not gone:
                live.append((ms, sequence))
        head = [len(live), len(ids) - len(live), 2]
        words = [*map(self.signed, head), b"f", b"g", self.signed(0), *entries]
        node = [each if isinstance(each, bytes) else b"%d" % each for each in words]
        return self.listpack(node), live

    def signed(self, true: int) -> int:
        """Return the correct value `true`, or a wrong one with probability `self.lies`.

        Either is wrapped to a signed 64-bit integer.
        """
        number = self.number(true)
        return number - (1 << 64) if number >> 63 else number

    def pending(self, ids: Sequence[tuple[int, int]], kind: int) -> bytes:
        """Encode a consumer group's pending entries list and its consumers.

        `kind` is the stream's RDB type. Type 21 also stores each consumer's active time.
        """
        content = self.length(len(ids))
        for ms, sequence in ids:
            content += self.id(ms, sequence) + pack("<Q", self.number(END_MS)) + self.length(1)
        consumers = [(b"one", ids[::2]), (b"two", ids[1::2]), (b"idle", ())]
        content += self.length(len(consumers))
        for name, own in consumers:
            times = 2 if kind == 21 else 1
            content += self.string(name) + pack("<Q", self.number(END_MS)) * times
            content += self.length(len(own)) + b"".join(self.id(*each) for each in own)
        return content

    def value(self) -> Value:
        """Return a value of a random type that exists in RDB version `self.version`."""
        kinds: list[Callable[[], Value]] = [self.text, self.list, self.set, self.zset, self.hash]
        if self.version >= SINCE[15]:
            kinds += [self.stream] * 2
        return self.chance.choice(kinds)()

    # Files

    def seal(self, content: bytes, checked: bool = True) -> bytes:
        """Return `content` with its checksum appended, if this RDB version has checksums.

        If `checked` is false, the checksum is written as 0, which means "not computed".
        """
        if self.version < 5:
            return content
        return sealed(content) if checked else content + bytes(8)

    def file(self, keys: int) -> bytes:
        """Return an RDB file of a random version, with `keys` keys per database and no checksum."""
        chance = self.chance
        version = self.version = chance.randint(1, VERSIONS)
        content = [b"REDIS%04d" % version]
        if version > 6:
            content += [b"\xfa" + self.strings([chance.choice(AUX), chance.choice(AUX_VALUES)])]
        if version > 9 and chance.random() < 0.05:
            content += [b"\xf5" + self.string(LIBRARY % (b"lib", b"f"))]
        for database in range(chance.choice([1, 1, 2])):
            content.append(b"\xfe" + self.length(database))
            if version > 6:
                content.append(b"\xfb" + self.length(keys) + self.length(1))
            for number in range(keys):
                if chance.random() < 0.2:
                    content.append(b"\xfc" + pack("<Q", self.number(END_MS)))
                elif chance.random() < 0.1:
                    content.append(b"\xfd" + pack("<I", self.number(END_MS // 1000, 4)))
                if version > 8 and chance.random() < 0.1:
                    content.append(chance.choice([b"\xf9\x07", b"\xf8" + self.length(100)]))
                kind, value = self.value()
                content.append(bytes([self.number(kind, 1)]) + self.string(b"k%d" % number) + value)
        return b"".join([*content, b"\xff"])
