"""Records the keys that `import` or `migrate` skips, in whole or in part, for its report."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any, Final

KEYS_SHOWN_MAX: Final = 100


@dataclass(slots=True)
class LeftOut:
    counts: Counter[str] = field(default_factory=Counter)
    """The number of skipped keys for each description of their type."""
    keys: list[tuple[int, str, str]] = field(default_factory=list)
    """The database, name and type description of the first KEYS_SHOWN_MAX skipped keys."""

    def add(self, database: int, key: str, what: str) -> None:
        self.counts[what] += 1
        if len(self.keys) < KEYS_SHOWN_MAX:
            self.keys.append((database, key, what))

    def lines(self) -> Iterator[str]:
        for database, key, what in self.keys:
            yield f"Left out: key '{key}' in database {database} ({what})."
        if self.counts:
            counts = ", ".join(f"{count:,} ({what})" for what, count in self.counts.most_common())
            yield f"Unsupported keys left out: {counts}."

    def fields(self) -> dict[str, Any]:
        """Return the JSON report's fields about skipped keys.

        They give the count for each type, and list the first KEYS_SHOWN_MAX keys.
        """
        keys = [{"database": one[0], "key": one[1], "type": one[2]} for one in self.keys]
        return {"left_out": dict(self.counts), "left_out_keys": keys}
