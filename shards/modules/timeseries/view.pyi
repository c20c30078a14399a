from typing import final

from shards.lane.context import Context
from shards.modules.timeseries.model import Options

@final
class SeriesView:
    """A stored series, for Python handlers. It is valid until its key is replaced or deleted."""

    options: Options
    labels: list[bytes]  # alternating names and values
    links: bytes  # a packed model.Links; assigning invalid data raises ValueError

    @staticmethod
    def open(ctx: Context, key: bytes, *, write: bool = False) -> SeriesView:
        """Return the series at `key`. Raises CommandError if it is missing or of another type."""

    @staticmethod
    def find(ctx: Context, key: bytes, *, write: bool = False) -> SeriesView | None:
        """Return the series at `key`, or None if the key is missing or of another type.

        Unless `write` is set, the lookup does not count as an access.
        """

    @staticmethod
    def create(ctx: Context, key: bytes, options: Options, labels: list[bytes]) -> SeriesView: ...
    @property
    def source(self) -> bytes | None: ...
    @property
    def destinations(self) -> list[bytes]: ...
    @property
    def memory(self) -> int: ...
    @property
    def chunk_count(self) -> int: ...
    def retained(self) -> tuple[int, int, int]:
        """Return (count, first timestamp, last timestamp) of the unexpired samples."""

    def samples(self) -> list[tuple[int, float]]:
        """Return (timestamp, value) for each unexpired sample. O(samples)"""

    def chunks(self) -> list[tuple[int, int, int, int]]:
        """Return (first timestamp, last timestamp, sample count, size in bytes) per chunk."""

    def reopen_buckets(self) -> None:
        """Compute each rule's open bucket from the retained samples. O(those samples)"""

    def put(self, time: int, value: float, *, may_be_expired: bool) -> bool:
        """Add or overwrite a sample, without running compaction rules.

        Return False, storing nothing, if `time` is negative, or if it is before the retention
        period and `may_be_expired` is not set.
        """

    def delete(self, start: int, end: int) -> int:
        """Delete the samples in a time range without running compaction rules; return how many."""
