"""Defines knobs: thresholds that select a code path, which tests can shrink to cover both paths.

    INLINE_BYTES_MAX: Final = knob("merge-inline-bytes", 1 << 20, lowest=0)

A knob's value may affect speed, but nothing else that clients can see. A limit that refuses or
drops something is therefore not a knob. C code uses native_knobs.pxd.

The environment variable SHARDIS_KNOBS is read once, at import. It is a comma-separated list of:

    seed=WORD       shrink about half the knobs, to random values seeded by WORD and the knob's name
    seed=lowest     shrink all knobs as far as they go
    NAME=NUMBER     set one knob
    report=FOLDER   record coverage in FOLDER: create the file NAME.below or NAME.above when the
                    knob NAME is first compared with a smaller or a larger value
"""

from __future__ import annotations

import contextlib
import os
from random import Random
from typing import Final

VARIABLE: Final = "SHARDIS_KNOBS"
SIDES: Final = ("below", "above")
SPREAD: Final = 8
"""A randomly chosen value is at most this many times the knob's lowest."""


class Setting:
    """The parsed SHARDIS_KNOBS environment variable, with which tests override thresholds.

    The constructor raises ValueError if the text is malformed.
    """

    def __init__(self, text: str) -> None:
        items = dict(item.partition("=")[::2] for item in text.split(",") if item)
        self._seed = items.pop("seed", None)
        self._report = items.pop("report", None)
        for name, value in items.items():
            if not value.isdecimal():
                raise ValueError(f"{VARIABLE}: expected {name}=NUMBER")
        self._values = {name: int(value) for name, value in items.items()}

    def value(self, name: str, default: int, lowest: int) -> int:
        if name in self._values:
            if not lowest <= self._values[name] <= default:
                raise ValueError(f"{VARIABLE}: {name} must be between {lowest} and {default}")
            return self._values[name]
        if self._seed is None:
            return default
        if self._seed == "lowest":
            return lowest
        rng = Random(f"{self._seed} {name}")
        small = rng.randint(lowest, min(default, SPREAD * max(lowest, 1)))
        return rng.choice([default, default, lowest, small])

    def markers(self, name: str) -> list[bytes]:
        """Return the paths of the marker files `name`.below and `name`.above, for test coverage.

        `name` is a threshold that selects one of two code paths. Each file is created when its code
        path first runs. Return [] unless the environment variable SHARDIS_KNOBS has
        `report=FOLDER`.
        """
        return [os.fsencode(f"{self._report}/{name}.{side}") for side in SIDES if self._report]


SETTING: Final = Setting(os.environ.get(VARIABLE, ""))


class _Observed(int):
    """An int threshold that lets tests see whether values fell below it, above it, or both.

    It creates one marker file when it is first compared with a smaller value, and another for a
    larger value. Tests read these to learn which code paths ran. All ordering comparisons count,
    including those in `min` and `max`.
    """

    markers: dict[int, bytes]

    def _observe(self, is_above: bool) -> bool:
        if marker := self.markers.pop(is_above, None):
            with contextlib.suppress(OSError):
                os.close(os.open(marker, os.O_CREAT, 0o644))
        return is_above

    def __lt__(self, size: int) -> bool:
        return self._observe(size > int(self))

    def __le__(self, size: int) -> bool:
        return self._observe(size >= int(self))

    def __gt__(self, size: int) -> bool:
        return not self <= size

    def __ge__(self, size: int) -> bool:
        return not self < size


def knob(name: str, default: int, lowest: int) -> int:
    """Return the value of the threshold `name`, which is normally `default`.

    Tests can lower it, as far as `lowest`, with the SHARDIS_KNOBS environment variable.

    If that variable contains `report=FOLDER`, the returned value is an int subclass that records in
    FOLDER how comparisons with it turned out. This shows whether the tests ran the code on both
    sides of the threshold.
    """
    value = SETTING.value(name, default, lowest)
    if not (markers := SETTING.markers(name)):
        return value
    observed = _Observed(value)
    observed.markers = dict(enumerate(markers))
    return observed
