from typing import final

from shards.lane.context import Context
from shards.modules.timeseries.model import Options

@final
class SeriesView:
    """A stored series, for Python handlers. It is valid until its key is replaced or deleted."""

    options: Options
    labels: list[bytes]  # names and values in turn
    links: bytes  # see model.Links; setting invalid ones raises ValueError

    @staticmethod
    def open(ctx: Context, key: bytes, *, write: bool = False) -> SeriesView:
        """Raises CommandError for a missing key, or one of another type."""

    @staticmethod
    def find(ctx: Context, key: bytes, *, write: bool = False) -> SeriesView | None:
        """Like `open`, but it returns None, and a read leaves no trace."""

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
        """The number of samples in the retention period, and their first and last timestamp."""

    def chunks(self) -> list[tuple[int, int, int, int]]:
        """The first and last timestamp, the number of samples and the size of each."""

    def put(self, time: int, value: float, *, may_be_expired: bool) -> bool:
        """Add or overwrite a sample, without rules. False: it is older than the retention."""

    def delete(self, start: int, end: int) -> int:
        """Delete samples, without rules, and return their number."""
