"""Decodes DUMP payloads, so that values from two servers can be compared.

Equal values can have different payloads, because servers differ in encoding and element order. This
module needs the compiled extensions.
"""

from __future__ import annotations

import json
from array import array
from collections.abc import Sequence
from typing import Final

from persistence.aof.commands import commands_for_key
from persistence.rdb.dump import is_intact, restore
from shards.inspect.digest import of_value
from shards.keyspace.keyspace import Keyspace
from shards.lane.context import Context, Settings
from shards.modules.json.document import find_document
from shards.modules.json.path import compile_path
from shards.modules.timeseries.model import POLICIES
from shards.modules.timeseries.view import SeriesView
from shards.views.hash import HashView

KEY: Final = b"value"


class Decoder:
    def __init__(self) -> None:
        self._keyspace = Keyspace(1)
        self._keyspace.now_ms = 0  # nothing expires here
        self._context = Context(self._keyspace, Settings({}), None, 1)  # type: ignore[arg-type]

    def contents(self, payload: str | None, expired_before_ms: int) -> object:
        """Decode a DUMP payload into a canonical form that can be compared with ==. O(size)

        Hash fields that expire before the Unix time `expired_before_ms` are left out. Return None
        for a missing key or a hash with no fields left. Return `payload` itself if it cannot be
        decoded.
        """
        if not self._restore(payload):
            return payload
        try:
            match self._context.type(KEY):
                case b"hash":
                    return self._fields(expired_before_ms) or None
                case b"set":
                    return {
                        item for words in commands_for_key(self._context, KEY) for item in words[2:]
                    }
                case b"TSDB-TYPE" | b"vectorset":  # servers build different chunks and graphs
                    return of_value(self._context, KEY)
                case b"TDIS-TYPE":  # servers compress at different times
                    return of_value(self._context, KEY)
                case _:
                    return list(commands_for_key(self._context, KEY))
        finally:
            self._keyspace.delete(0, KEY)

    def document(self, payload: str | None) -> tuple[object, Sequence[float]]:
        """Decode the DUMP payload of a JSON key, and return (document, floats).

        Each float in the document is replaced by 0.0 and listed in `floats`, so that floats can be
        compared with a tolerance.
        """
        numbers = array("d")

        def set_aside(text: str) -> float:
            numbers.append(float(text))
            return 0.0

        if not self._restore(payload):
            return payload, numbers
        found = find_document(self._keyspace, 0, KEY)
        text = None if found is None else found.text(compile_path(b"$"))
        self._keyspace.delete(0, KEY)
        return json.loads(text, parse_float=set_aside) if text else payload, numbers

    def rollup(self, payload: str | None) -> tuple[object, Sequence[float]]:
        """Decode the DUMP payload of a time series, and return (everything else, values)."""
        if not self._restore(payload):
            return payload, ()
        try:
            if (series := SeriesView.find(self._context, KEY)) is None:
                return payload, ()
            samples, options = series.samples(), series.options
            settings = options._replace(policy=options.policy or POLICIES.index(b"block"))
            times = [time for time, _ in samples]
            return (settings, series.labels, times), array("d", (value for _, value in samples))
        finally:
            self._keyspace.delete(0, KEY)

    def _restore(self, payload: str | None) -> bool:
        data = (payload or "").encode(errors="surrogateescape")
        value = restore(self._context, KEY, data) if is_intact(data, relaxed=True) else None
        if value is not None:
            value.put()
        return value is not None

    def _fields(self, expired_before_ms: int) -> dict[bytes, tuple[bytes, int]]:
        view = HashView.open(self._context, KEY)
        fields = ((name, value, view.deadline(name) or 0) for name, value in view.items())
        return {
            name: (value, deadline)
            for name, value, deadline in fields
            if not 0 < deadline < expired_before_ms
        }
