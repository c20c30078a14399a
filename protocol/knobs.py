"""Defines "knobs": thresholds between two code paths, which tests can lower to run both.

    INLINE_BYTES_MAX: Final = knob("merge-inline-bytes", 1 << 20, lowest=0)

A knob may affect speed, but nothing else that clients can see. So a limit that refuses or drops
something must not be a knob. C code uses native_knobs.pxd instead of this module.

Tests set the environment variable SHARDIS_KNOBS, which is read once at import. It is a
comma-separated list of:

    NAME=NUMBER     set one knob
    seed=lowest     set all knobs to their lowest values
    seed=WORD       lower about half the knobs, to random values that WORD makes repeatable
    report=FOLDER   record coverage: create FOLDER/NAME.below or FOLDER/NAME.above when the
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
        """Return the paths FOLDER/`name`.below and FOLDER/`name`.above, for `report=FOLDER`.

        These files show on which sides of the threshold `name` a test has run. Return [] if no
        report was requested.
        """
        return [os.fsencode(f"{self._report}/{name}.{side}") for side in SIDES if self._report]


SETTING: Final = Setting(os.environ.get(VARIABLE, ""))


class _Observed(int):
    """An int threshold that records for tests how comparisons with it turned out.

    It creates one file when it is first compared with a smaller value, and another for a larger
    value. Comparisons inside `min` and `max` count too.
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
    """
    value = SETTING.value(name, default, lowest)
    if not (markers := SETTING.markers(name)):
        return value
    observed = _Observed(value)
    observed.markers = dict(enumerate(markers))
    return observed
