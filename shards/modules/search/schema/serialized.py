"""Translates Redis's binary index definitions (in snapshots and slot migrations) into commands."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from persistence.rdb.definitions import RESTORE, SKIPPED, SNAPSHOT
from persistence.rdb.module_fields import read_module_fields
from protocol.errors import CommandError
from protocol.numbers import parse_int64
from shards.modules.search.schema.parser import quoted, unsupported
from shards.modules.search.schema.synonyms import update_command

VERSIONS: Final = range(18, 28)
"""The supported encodings: RediSearch 2.2 to 8.10. Older ones number the languages differently."""
SINCE_PATHS, SINCE_BLOB_SIZE, SINCE_MULTI, SINCE_SHAPES = 18, 20, 21, 23
SINCE_INDEXALL, SINCE_SVS, SINCE_RERANK = 24, 25, 27
DEFINITION_BYTES_MAX: Final = 8 << 20
SNAPSHOT_BYTES_MAX: Final = 128 << 20
CORRUPT: Final = b"ERR The serialized index definition is corrupt or too large"

HAS_STOPWORDS, IS_WIDE, HAS_SYNONYMS, IS_TEMPORARY = 0x8, 0x80, 0x100, 0x200
OPTIONS_UNLESS: Final = {0x1: b"NOOFFSETS", 0x2: b"NOFIELDS", 0x10: b"NOFREQS", 0x40: b"NOHL"}
FIELD_TYPES: Final = {
    1: b"TEXT",
    2: b"NUMERIC",
    4: b"GEO",
    8: b"TAG",
    16: b"VECTOR",
    32: b"GEOSHAPE",
}
DEFAULT_PAYLOAD: Final = [b"PAYLOAD_FIELD", b"__payload"]  # old releases give it to every index
FIELD_OPTIONS: Final = {
    0x1: b"SORTABLE",
    0x2: b"NOSTEM",
    0x4: b"NOINDEX",
    0x8: b"PHONETIC",
    0x21: b"UNF",
    0x40: b"WITHSUFFIXTRIE",
    0x100: b"INDEXEMPTY",
    0x200: b"INDEXMISSING",
}
FLAT, HNSW, TIERED, SVS = range(4)
ELEMENT_TYPES: Final = b"FLOAT32 FLOAT64 BFLOAT16 FLOAT16 INT8 UINT8".split()
METRICS: Final = (b"L2", b"IP", b"COSINE")
LANGUAGES: Final = b"""english arabic basque catalan chinese danish dutch finnish french german
    greek hindi hungarian italian indonesian irish lithuanian nepali norwegian portuguese romanian
    russian spanish swedish tamil turkish armenian serbian yiddish tagalog malay""".split()


def restore_commands(args: list[bytes]) -> list[list[bytes]]:
    """Translate `FT._RESTOREIFNX SCHEMA version payload` into commands that recreate the index.

    The first is FT.CREATE. The rest add the index's synonyms and aliases.
    """
    if args[1].upper() != b"SCHEMA":
        raise CommandError(b"Unknown argument `%b`" % quoted(args[1]))
    version = parse_int64(args[2]) or 0
    if version not in VERSIONS:
        raise unsupported(b"Index encoding version " + quoted(args[2]))
    try:
        decoder = Decoder(args[3], version, DEFINITION_BYTES_MAX)
        commands = decoder.commands()
        decoder.finish()
    except ValueError, LookupError:
        raise CommandError(CORRUPT) from None
    return commands


def expanded(commands: Iterable[list[bytes]]) -> Iterator[list[bytes]]:
    """Yield saved search index definitions as plain commands, such as FT.CREATE.

    Redis saves definitions in a binary format. These arrive wrapped in one pseudo-command, which is
    replaced with the equivalent commands. All other commands are yielded unchanged.
    """
    for command in commands:
        if len(command) == 4 and command[:2] == [RESTORE, SNAPSHOT]:
            yield from _snapshot_commands(parse_int64(command[2]) or 0, command[3])
        else:
            yield command


def _snapshot_commands(version: int, payload: bytes) -> Iterator[list[bytes]]:
    """Yield the commands that recreate the search indexes saved in a Redis snapshot.

    For an index that cannot be restored, yield `FT._RESTOREIFNX SKIPPED name reason` instead.
    """
    # With an unknown encoding, all indexes are skipped. They are decoded only for their names.
    unknown = (
        b"" if version in VERSIONS else unsupported(b"Index encoding version %d" % version).message
    )
    left, name = 1, b""
    try:
        decoder = Decoder(payload, version, SNAPSHOT_BYTES_MAX)
        for left in range(decoder.index_count(), 0, -1):  # noqa: B007
            name = b""
            name = decoder.next_name()
            commands = decoder.commands()
            yield from [[RESTORE, SKIPPED, name, unknown]] if unknown else commands
    except ValueError, LookupError:
        others = b", and %d later indexes cannot be read either" % (left - 1) if left > 1 else b""
        yield [RESTORE, SKIPPED, name, (unknown or CORRUPT) + others]


class Decoder:
    """Decodes Redis's binary index definitions into commands.

    It raises ValueError or LookupError for a malformed payload. The values are validated later,
    when the commands are parsed.
    """

    def __init__(self, payload: bytes, version: int, bytes_max: int) -> None:
        self._fields = read_module_fields(payload, bytes_max)[::-1]
        self._version = version

    def index_count(self) -> int:
        """Read the header of a snapshot's search record, and return the number of indexes in it."""
        self._next(int)  # whether the record comes before the keys
        return self._next(int)

    def next_name(self) -> bytes:
        """Peek at the name of the next index."""
        self._fields.append((name := self._text()) + b"\0")
        return name

    def finish(self) -> None:
        if self._fields:
            raise ValueError("surplus fields")

    def commands(self) -> list[list[bytes]]:
        """Read the next index. Return the commands that recreate it, its synonyms and aliases."""
        name, flags = self._text(), self._next(int)
        schema = [word for _ in range(self._next(int)) for word in self._field()]
        options = self._rule() + [word for bit, word in OPTIONS_UNLESS.items() if not flags & bit]
        if flags & IS_WIDE:
            options.append(b"MAXTEXTFIELDS")
        if flags & HAS_STOPWORDS:
            words = [self._next(bytes) for _ in range(self._next(int))]
            options += [b"STOPWORDS", b"%d" % len(words), *words]
        groups: dict[bytes, list[bytes]] = {}
        for _ in range(self._next(int) if flags & HAS_SYNONYMS else 0):
            term = self._text()
            for group in self._texts():
                groups.setdefault(group, []).append(term)
        idle_ms, aliases = self._next(int), self._texts()
        if flags & IS_TEMPORARY:
            options += [b"TEMPORARY", b"%d" % (idle_ms // 1000)]
        return [
            [b"FT.CREATE", name, *options, b"SCHEMA", *schema],
            *(update_command(name, group, terms) for group, terms in groups.items()),
            *([b"FT.ALIASADD", alias, name] for alias in aliases),
        ]

    def _next[T](self, kind: type[T]) -> T:
        if isinstance(field := self._fields.pop(), kind):
            return field
        raise ValueError("a field of another kind")

    def _text(self) -> bytes:
        return self._next(bytes).removesuffix(b"\0")

    def _texts(self) -> list[bytes]:
        return [self._text() for _ in range(self._next(int))]

    def _rule(self) -> list[bytes]:
        kind, prefixes = self._text(), self._texts()
        words = [b"ON", kind, b"PREFIX", b"%d" % len(prefixes), *prefixes]
        for option in b"FILTER", b"LANGUAGE_FIELD", b"SCORE_FIELD", b"PAYLOAD_FIELD":
            if self._next(int) and (pair := [option, self._text()]) != DEFAULT_PAYLOAD:
                words += pair
        words += [b"SCORE", b"%r" % self._next(float), b"LANGUAGE", LANGUAGES[self._next(int)]]
        if self._version >= SINCE_INDEXALL:
            self._next(int)  # INDEXALL, which affects no query result
        return words

    def _field(self) -> list[bytes]:
        name = self._text()
        identifier = self._text() if self._version >= SINCE_PATHS and self._next(int) else name
        code, flags, _ = self._next(int), self._next(int), self._next(int)
        words = [identifier, b"AS", name, kind := FIELD_TYPES[code]]
        if kind == b"TEXT":
            self._next(int)  # its number among the TEXT fields
            words += [b"WEIGHT", b"%r" % self._next(float)]
        elif kind == b"TAG":
            if self._next(int) & 1:
                words.append(b"CASESENSITIVE")
            if separator := self._text():
                words += [b"SEPARATOR", separator]
        elif kind == b"VECTOR":
            words += self._vector()
        elif kind == b"GEOSHAPE" and self._version >= SINCE_SHAPES:
            self._next(int)  # the coordinate system
        return words + [word for bits, word in FIELD_OPTIONS.items() if flags & bits == bits]

    def _vector(self) -> list[bytes]:
        version = self._version
        self._skip(version >= SINCE_BLOB_SIZE)
        algorithm = self._next(int)
        if algorithm == TIERED:
            algorithm, _ = self._next(int), self._next(int)
        name = {FLAT: b"FLAT", HNSW: b"HNSW", SVS: b"SVS-VAMANA"}[algorithm]
        words = [b"TYPE", ELEMENT_TYPES[self._next(int)], b"DIM", b"%d" % self._next(int)]
        words += [b"DISTANCE_METRIC", METRICS[self._next(int)]]
        self._skip(version >= SINCE_MULTI)  # whether the path can match several vectors
        if version < SINCE_SVS:
            self._skip(2 if algorithm == FLAT else 1)  # INITIAL_CAP and BLOCK_SIZE
        if algorithm == HNSW:
            words += self._numbers(b"M", b"EF_CONSTRUCTION", b"EF_RUNTIME")
        elif algorithm == SVS:
            self._skip(1)  # COMPRESSION
            words += self._numbers(b"GRAPH_MAX_DEGREE", b"CONSTRUCTION_WINDOW_SIZE")
            self._skip(1)  # REDUCE
            words += self._numbers(b"SEARCH_WINDOW_SIZE")
        if algorithm != FLAT and version >= SINCE_SVS and (epsilon := self._next(float)):
            words += [b"EPSILON", b"%r" % epsilon]
        self._skip(algorithm == HNSW and version >= SINCE_RERANK)
        return [name, b"%d" % len(words), *words]

    def _skip(self, count: int) -> None:
        for _ in range(count):
            self._next(int)

    def _numbers(self, *attributes: bytes) -> list[bytes]:
        """Read one integer per attribute from the payload, and return [name, value, ...].

        The list is for use as FT.CREATE arguments. An attribute is left out if its value is 0,
        which stands for the default.
        """
        values = [(attribute, self._next(int)) for attribute in attributes]
        return [word for attribute, n in values if n for word in (attribute, b"%d" % n)]
