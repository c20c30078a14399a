"""Parses the commands that select series by their labels."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final

from protocol.errors import wrong_count
from shards.modules.timeseries.model import AGGREGATORS, error

Matcher = tuple[bytes, frozenset[bytes] | None, bool]
"""A label filter: (label name, values or None for any value, is_wanted).

If is_wanted is true, a series must have the label with one of the values; otherwise it must not.
"""

SELECTED_LABELS_MAX: Final = 50
NO_REDUCERS: Final = (b"", b"first", b"last", b"twa")
RANGE_OPTIONS: Final = {b"COUNT", b"AGGREGATION", b"ALIGN", b"FILTER_BY_VALUE", b"FILTER_BY_TS"}
KEYWORDS: Final = {*RANGE_OPTIONS, b"WITHLABELS", b"FILTER", b"GROUPBY", b"REDUCE", b"LATEST"}
EXCLUDE_EMPTY: Final = b"EXCLUDEEMPTY"


@dataclass(slots=True)
class Request:
    matchers: list[Matcher]
    selected_labels: list[bytes] = field(default_factory=list)
    excludes_empty: bool = False
    range: list[bytes] | None = None
    """The bounds and options of a range query."""
    is_reversed: bool = False
    wants_latest: bool = False
    shows_labels: bool = False
    grouped_by: bytes | None = None
    reducer: int = 0
    lists_keys: bool = False
    listed_label: bytes | None = None
    """The label whose values TS.QUERYLABELS lists. Without one, it lists names."""


def _matcher(text: bytes) -> Matcher:
    is_wanted = b"!=" not in text
    name, separator, rest = text.partition(b"=" if is_wanted else b"!=")
    if not separator:
        raise error(b"failed parsing labels")
    if rest.startswith(b"("):
        values = rest[1:-1].split(b",") if len(rest) > 2 else []
        if not rest.endswith(b")") or not all(values) or b"(" in rest[1:]:
            raise error(b"failed parsing labels")
        return name, frozenset(values), is_wanted
    if not (name and rest):  # `label=` matches if the label is absent, `label!=` if present
        return name, None, not is_wanted
    return name, frozenset([rest]), is_wanted


def parse_filter(args: list[bytes]) -> list[Matcher]:
    """Parse label filters such as `label=value` into matchers.

    At least one filter must have the form `label=value` or `label=(a,b)`. Raises CommandError if
    none does, or if a filter is invalid.
    """
    matchers = list(map(_matcher, args))
    for _, values, is_wanted in matchers:
        if is_wanted and values is not None:
            return matchers
    raise error(b"please provide at least one matcher")


def _take_selected(args: list[bytes], words: list[bytes]) -> list[bytes]:
    """Remove SELECTED_LABELS and its labels from the arguments, and return the labels.

    `words` is `args` in upper case, and both lists are changed.
    """
    at = words.index(b"SELECTED_LABELS")
    end = next((i for i in range(at + 1, len(words)) if words[i] in KEYWORDS), len(words))
    selected = args[at + 1 : end]
    if b"WITHLABELS" in words:
        raise error(b"cannot accept WITHLABELS and SELECT_LABELS together")
    if not selected:
        raise error(b"SELECT_LABELS should have at least 1 parameter")
    if len(selected) > SELECTED_LABELS_MAX:
        raise error(b"reached max size for SELECT_LABELS")
    del args[at:end], words[at:end]
    return selected


def _parse_grouping(request: Request, name: bytes, args: list[bytes]) -> None:
    if len(args) < 4 or args[2].upper() != b"REDUCE":
        raise wrong_count(name)
    reducer = args[3].lower()
    if reducer in NO_REDUCERS or reducer not in AGGREGATORS:
        raise error(b"Invalid reducer type")
    request.grouped_by, request.reducer = args[1], AGGREGATORS.index(reducer)


def _parse_label_query(args: list[bytes]) -> Request:
    if args[0].upper() not in (b"LABELS", b"VALUES"):
        raise error(b"unknown subtype, must be one of LABELS|VALUES")
    at = 1 if args[0].upper() == b"LABELS" else 2
    if len(args) < at:
        raise wrong_count(b"ts.querylabels")
    if len(args) > at and args[at].upper() != b"FILTER":
        raise error(b"unknown argument, expected FILTER")
    matchers = parse_filter(args[at + 1 :]) if len(args) > at else []
    return Request(matchers, listed_label=args[1] if at == 2 else None)


def parse_request(name: bytes, args: list[bytes]) -> Request:
    """Parse a multi-series command, given its lower-case `name` and the arguments after the name.

    The bounds and options of a range query are left unparsed, in `Request.range`. Raises
    CommandError.
    """
    if name == b"ts.queryindex":
        return Request(parse_filter(args), lists_keys=True)
    if name == b"ts.querylabels":
        return _parse_label_query(args)
    has_range, args, words = name != b"ts.mget", args.copy(), list(map(bytes.upper, args))
    excludes_empty = has_range and EXCLUDE_EMPTY in words
    if excludes_empty:
        args = [arg for arg in args if arg.upper() != EXCLUDE_EMPTY]
        words = list(map(bytes.upper, args))
    if b"FILTER" not in words:
        raise error(b"missing FILTER argument") if has_range else wrong_count(name)
    selected = _take_selected(args, words) if b"SELECTED_LABELS" in words else []
    at, end = words.index(b"FILTER"), len(args)
    if has_range and b"GROUPBY" in words and (end := words.index(b"GROUPBY")) < at:
        raise error(b"GROUPBY should always come after filter")
    if end == at + 1:
        raise error(b"missing labels for filter argument")
    request = Request(parse_filter(args[at + 1 : end]), selected, excludes_empty)
    if end < len(args):
        _parse_grouping(request, name, args[end:])
    options = words[:at] + words[end + 4 :]
    request.shows_labels, request.wants_latest = b"WITHLABELS" in options, b"LATEST" in options
    if has_range:
        if len(args) < 3:
            raise wrong_count(name)
        request.range = [*args[: max(at, 2)], *args[end + 4 :]]
        request.is_reversed = name == b"ts.mrevrange"
    return request
