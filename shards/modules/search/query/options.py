"""Parses the options of FT.SEARCH, including the ones shared with FT.AGGREGATE."""

from __future__ import annotations

import math
from dataclasses import dataclass, field

from protocol.errors import CommandError
from shards.modules.search.index.settings import SEARCH
from shards.modules.search.query import limits, nodes, predicates
from shards.modules.search.query.scanner import inclusive, shown, to_number
from shards.modules.search.query.scoring import SCORERS
from shards.modules.search.schema.definition import LANGUAGES

DIALECTS = range(1, 5)
EXPANDERS = {b"DEFAULT": (True, True), b"SBSTEM": (True, False), b"SYNONYM": (False, True)}
"""Maps each EXPANDER to (whether it adds stems, whether it adds synonyms)."""
UNSUPPORTED = (b"EXPLAINSCORE", b"PAYLOAD", b"FORMAT")


class Arguments:
    """A cursor over a command's arguments. Errors name the option that was read last."""

    def __init__(self, args: list[bytes], at: int) -> None:
        self.args = args
        self.at = at
        self.option = b""

    def __bool__(self) -> bool:
        return self.at < len(self.args)

    def error(self, reason: str) -> CommandError:
        """Build an error about the option that was read last."""
        return CommandError(b"ERR Bad arguments for %b: %b" % (self.option, reason.encode()))

    def next_option(self) -> bytes:
        """Consume an option's name, and return it in upper case."""
        self.option = self.value().upper()
        return self.option

    def take(self, word: bytes) -> bool:
        """Consume the next argument if it is the keyword `word`, and return whether it was."""
        found = bool(self) and self.args[self.at].upper() == word
        self.at += found
        return found

    def value(self) -> bytes:
        """Consume and return the next argument. Raises CommandError if none is left."""
        if not self:
            raise self.error("a value is missing")
        self.at += 1
        return self.args[self.at - 1]

    def count(self) -> int:
        """Consume a non-negative integer."""
        if not predicates.COUNT.fullmatch(text := self.value()):
            raise self.error("expected a non-negative integer")
        return int(text)

    def values(self) -> list[bytes]:
        """Consume a count and that many arguments, and return those arguments."""
        count = self.count()
        if self.at + count > len(self.args):
            raise self.error("there are fewer values than its count")
        self.at += count
        return self.args[self.at - count : self.at]

    def number(self, towards: float | None = None) -> float:
        """Consume and return a number.

        With `towards`, the number is a range bound, which a leading `(` makes exclusive. Such a
        bound is moved to the next double in the direction of `towards`.
        """
        text = self.value()
        exclusive = towards is not None and text.startswith(b"(")
        if (number := to_number(text[exclusive:])) is None:
            raise self.error("expected a number")
        return inclusive(number, towards) if exclusive and towards else number


@dataclass
class QueryOptions:
    """The options of FT.SEARCH and FT.AGGREGATE that affect matching and scoring."""

    params: dict[bytes, bytes] = field(default_factory=dict)
    params_at: list[int] = field(default_factory=list)
    """For each PARAMS option, the position of its first parameter name in the command's args."""
    dialect: int = field(default_factory=lambda: SEARCH.default_dialect)
    verbatim: bool = False
    with_stems: bool = True
    with_synonyms: bool = True
    no_stop_words: bool = False
    language: str | None = None
    scorer: str = field(default_factory=lambda: SEARCH.default_scorer)
    tanh_factor: int = field(default_factory=lambda: SEARCH.bm25std_tanh_factor)
    timeout_ms: int = field(default_factory=lambda: SEARCH.timeout)
    scores_tags: bool = True
    slop: int = -1
    in_order: bool = False
    in_keys: list[bytes] | None = None
    in_fields: tuple[bytes, ...] | None = None
    filters: list[nodes.Node] = field(default_factory=list)

    def take(self, word: bytes, cursor: Arguments) -> bool:
        """Parse an option that FT.SEARCH and FT.AGGREGATE share, taking its values from `cursor`.

        `word` is the option's upper-case name. Return False if it is not such an option.
        """
        cursor.option = shown(word)
        match word:
            case b"PARAMS":
                self._take_params(cursor)
            case b"DIALECT":
                self.dialect = cursor.count()
                if self.dialect not in DIALECTS:
                    raise cursor.error("the dialect must be from 1 to 4")
            case b"VERBATIM":
                self.verbatim = True
            case b"NOSTOPWORDS":
                self.no_stop_words = True
            case b"LANGUAGE":
                self.language = shown(cursor.value()).decode().lower()
                if self.language not in LANGUAGES:
                    raise cursor.error(f"the language '{self.language}' is not supported")
            case b"SCORER":
                self.scorer = shown(cursor.value()).decode().upper()
                if self.scorer not in SCORERS:
                    raise cursor.error(f"the scorer '{self.scorer}' is not supported")
            case b"BM25STD_TANH_FACTOR":
                self.tanh_factor = cursor.count()
                if not self.tanh_factor:
                    raise cursor.error("the factor must be positive")
            case b"TIMEOUT":
                self.timeout_ms = cursor.count()
            case b"SLOP":
                self.slop = -1 if cursor.take(b"-1") else cursor.count()
            case b"INORDER":
                self.in_order = True
            case _:
                return False
        return True

    def _take_params(self, cursor: Arguments) -> None:
        self.params_at.append(cursor.at + 1)
        values = cursor.values()
        if len(values) % 2:
            raise cursor.error("expected pairs of a name and a value")
        for name, value in zip(values[::2], values[1::2], strict=True):
            if name in self.params:
                raise cursor.error(f"duplicate parameter '{shown(name).decode()}'")
            self.params[name] = value


@dataclass
class Highlight:
    """The arguments of HIGHLIGHT. If no fields are listed, it applies to all fields."""

    fields: list[bytes] = field(default_factory=list)
    tags: tuple[bytes, bytes] = (b"<b>", b"</b>")


@dataclass
class Summarize:
    """The arguments of SUMMARIZE. If no fields are listed, it applies to all fields."""

    fields: list[bytes] = field(default_factory=list)
    fragments: int = 3
    length: int = 20
    separator: bytes = b"... "


@dataclass
class SearchOptions(QueryOptions):
    """All options of FT.SEARCH."""

    no_content: bool = False
    with_scores: bool = False
    with_payloads: bool = False
    with_sort_keys: bool = False
    returned: dict[bytes, bytes] | None = None
    """Maps each returned name to its attribute, hash field or JSON path. None without RETURN."""
    sort_by: bytes | None = None
    descending: bool = False
    offset: int = 0
    count: int = field(default_factory=lambda: min(10, SEARCH.max_search_results))
    highlight: Highlight | None = None
    summarize: Summarize | None = None

    @classmethod
    def parse(cls, args: list[bytes]) -> SearchOptions:
        """Parse the options of a whole FT.SEARCH command. Raises CommandError."""
        options, cursor = cls(), Arguments(args, 3)
        while cursor:
            word = cursor.next_option()
            if word in UNSUPPORTED:
                raise CommandError(b"ERR the FT.SEARCH option %b is not supported" % word)
            if not (
                options.take(word, cursor)
                or options._take_filter(word, cursor)
                or options._take_output(word, cursor)
            ):
                raise CommandError(b"ERR Unknown argument `%b`" % shown(args[cursor.at - 1]))
        return options

    def _take_filter(self, word: bytes, cursor: Arguments) -> bool:
        match word:
            case b"FILTER":
                name, low, high = cursor.value(), cursor.number(math.inf), cursor.number(-math.inf)
                self.filters.append(nodes.Range(name, low, high))
            case b"GEOFILTER":
                name, longitude, latitude = cursor.value(), cursor.number(), cursor.number()
                size, unit = cursor.number(), cursor.value()
                self.filters.append(predicates.radius(name, longitude, latitude, size, unit))
            case b"EXPANDER":
                if (name := shown(cursor.value()).upper()) not in EXPANDERS:
                    raise cursor.error(f"the expander '{name.decode()}' is not supported")
                self.with_stems, self.with_synonyms = EXPANDERS[name]
            case b"INKEYS":
                self.in_keys = cursor.values()
            case b"INFIELDS":
                self.in_fields = tuple(cursor.values()) or None
            case _:
                return False
        return True

    def _take_output(self, word: bytes, cursor: Arguments) -> bool:
        match word:
            case b"NOCONTENT":
                self.no_content = True
            case b"WITHSCORES":
                self.with_scores = True
            case b"WITHPAYLOADS":
                self.with_payloads = True
            case b"WITHSORTKEYS":
                self.with_sort_keys = True
            case b"WITHCOUNT" | b"WITHOUTCOUNT":
                pass  # WITHOUTCOUNT only permits an inexact total, and ours is always exact
            case b"RETURN":
                self._take_returned(cursor)
            case b"SORTBY":
                if self.sort_by is not None:
                    raise cursor.error("only one sort field is allowed")
                self.sort_by = cursor.value().removeprefix(b"@")
                self.descending = not cursor.take(b"ASC") and cursor.take(b"DESC")
            case b"LIMIT":
                self.offset, count = cursor.count(), cursor.count()
                limits.check_page(self.offset, count, SEARCH.max_search_results)
                self.count = min(count, SEARCH.max_search_results - self.offset)
            case b"HIGHLIGHT":
                self.highlight = Highlight(cursor.values() if cursor.take(b"FIELDS") else [])
                if cursor.take(b"TAGS"):
                    self.highlight.tags = cursor.value(), cursor.value()
            case b"SUMMARIZE":
                self._take_summarize(cursor)
            case _:
                return False
        return True

    def _take_returned(self, cursor: Arguments) -> None:
        names = Arguments(cursor.values(), 0)
        names.option = cursor.option
        self.no_content |= not names
        self.returned = self.returned or {}
        while names:
            source = names.value()
            self.returned[names.value() if names.take(b"AS") else source] = source
        if len(self.returned) > limits.RETURNED_FIELDS_MAX:
            raise limits.exceeded("returned fields", limits.RETURNED_FIELDS_MAX)

    def _take_summarize(self, cursor: Arguments) -> None:
        self.summarize = Summarize(cursor.values() if cursor.take(b"FIELDS") else [])
        while True:
            if cursor.take(b"FRAGS"):
                self.summarize.fragments = cursor.count()
            elif cursor.take(b"LEN"):
                self.summarize.length = cursor.count()
            elif cursor.take(b"SEPARATOR"):
                self.summarize.separator = cursor.value()
            else:
                return
