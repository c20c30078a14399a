"""Stores a backup's retention period in the backup, so a restart without --retention keeps it."""

from __future__ import annotations

import logging
import math
import re
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final

from shardctl.backup.archive.objects import GROUP, put_text
from shardctl.backup.archive.stores import Store, StoreError
from shardctl.common.quantities import format_duration

DEFAULT_SECONDS: Final = 7 * 86_400
NAME: Final = re.compile(r"retention-(\d+)-([1-9]\d*)")

_log = logging.getLogger("shardctl.backup")


class RetentionSetting:
    """A backup's retention period: how far back in time it can restore.

    The --retention option, passed in as `given_seconds`, takes precedence. Without it, the period
    last saved in the backup applies, or else the default.
    """

    def __init__(self, given_seconds: float | None) -> None:
        self._given = math.ceil(given_seconds or 0)
        # Save the given value only once, or two backup processes would keep overwriting each other.
        self._is_pending = bool(self._given)
        # The newest (version, seconds) seen in the store. Kept even if a later listing lacks it.
        self._stored = 0, 0
        self._logged = 0

    @property
    def seconds(self) -> int:
        return self._given or self._stored[1] or DEFAULT_SECONDS

    def read(self, names: Iterable[str]) -> list[str]:
        """Find the newest saved retention period in `names`, the store's listing, and remember it.

        The period is saved in an object's name, as `retention-VERSION-SECONDS`. Return all names of
        that form.
        """
        found = list(filter(None, map(NAME.fullmatch, names)))
        self._stored = max([self._stored, *((int(one[1]), int(one[2])) for one in found)])
        return [one[0] for one in found]

    def sync(
        self, store: Store, scratch: Path, make_room: Callable[[], None] = lambda: None
    ) -> None:
        """Load the retention period saved in `store`, and save a new --retention value there.

        `scratch` is a directory for temporary files. If the store refuses the value, call
        `make_room` and try once more. Raises StoreError, OSError.
        """
        names = list(store.names())
        if not any(name.startswith(GROUP) for name in names):  # perhaps an unmounted volume
            raise StoreError(f"the backup has vanished from {store}")
        old = self.read(names)
        version, before = self._stored
        # Save a changed --retention value, or a period that has vanished from the store.
        if (self._is_pending and self.seconds != before) or (before and not old):
            new = f"retention-{version + 1}-{self.seconds}"
            try:
                put_text(store, new, "", scratch)
            except StoreError:
                make_room()
                put_text(store, new, "", scratch)
            self._stored = version + 1, self.seconds
            for name in old:
                store.delete(name)
        self._is_pending = False
        if self.seconds != self._logged:
            change = "" if before in (0, self.seconds) else f" instead of {format_duration(before)}"
            _log.info("Retention is %s%s", format_duration(self.seconds), change)
            self._logged = self.seconds
