"""Reports how much of a server's work spans shards, for `shardctl doctor` and the dashboard."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from shardctl.common.escaping import printable
from shardctl.common.status import parse_fields, parse_info, with_prefix

SECTIONS: Final = ("stats", "batching", "crosskeys")
KEYS_NAMED: Final = 3


@dataclass(frozen=True, slots=True)
class FrequentKey:
    key: str  # escaped for printing
    requests: int  # the estimated number of cross-shard requests that used the key


@dataclass(frozen=True, slots=True)
class CrossShard:
    """Stats on commands that used several shards, since startup or CONFIG RESETSTAT.

    A batch is a set of cross-shard requests that ran as one transaction.
    """

    commands: int
    percent: float
    batches: int
    batch_size: float
    batch_microseconds: float
    keys: list[FrequentKey]

    @classmethod
    def from_info(cls, text: str) -> CrossShard:
        """Parse the reply to INFO for the sections in SECTIONS. Missing fields count as 0."""
        info = parse_info(text)

        def count(name: str) -> int:
            return int(info.get(name, 0))

        keys = []
        for value in with_prefix(info, "cross_key").values():
            fields, _, key = value.partition(",key=")
            keys.append(FrequentKey(printable(key), parse_fields(fields)["requests"]))
        commands, batches = count("cross_shard_commands"), count("batches")
        return cls(
            commands,
            100 * commands / max(count("total_commands_processed"), commands, 1),
            batches,
            count("batched_requests") / max(batches, 1),
            count("batch_usec") / max(batches, 1),
            keys,
        )

    def describe(self) -> str:
        share = "Under 0.1" if 0 < self.percent < 0.1 else f"{self.percent:.1f}"
        text = f"{share}% of commands used several shards."
        if self.batch_size:
            text += (
                f" The average batch had {self.batch_size:.1f} requests, and waited for or held"
                f" its locks for {self.batch_microseconds / 1000:.2f} ms."
            )
        if self.keys:
            names = ", ".join(f"'{one.key}'" for one in self.keys[:KEYS_NAMED])
            text += f" Most frequent keys: {names}. Related keys are faster with a common hash tag."
        return text
