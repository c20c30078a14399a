from mmap import mmap

from typing_extensions import disjoint_base

from shards.keyspace.keyspace import Keyspace

class RdbError(Exception):
    """The file cannot be loaded. The message matches redis-server's log."""

@disjoint_base
class RdbLoader:
    """Loads one RDB file into a keyspace, incrementally.

    slots: a mask with one byte per slot, 1 for the slots to load; None loads all.
    preamble: the file is an AOF base, so expired keys are loaded too.
    replace: overwrite existing keys, instead of treating duplicates as corruption.
    checked: verify the file's checksum.
    relaxed: read a version newer than any known one, as long as its types and opcodes are known.
    chunked: a step may end inside a long value. Flush no database while `is_in_value`.
    partial: with `chunked`, the data may end inside a value; see `needs_input`.
    drops_long: with `chunked`, long values are validated but not stored.
    """

    version: int  # the file's RDB version; 0 until it is read
    done: bool
    # {(database, key): (start offset, end offset)} of module values that were read in chunks.
    spans: dict[tuple[int, bytes], tuple[int, int]]
    loaded: int  # the number of keys loaded
    expired: int  # keys skipped because they had expired
    empty: list[bytes]  # keys skipped because they had no elements
    blessed: set[tuple[int, bool]]  # (database, has a TTL) of the keys that BLESS protected
    aux: list[tuple[bytes, bytes]]
    libraries: list[bytes]  # the sources of function libraries
    remarks: list[str]  # messages for the server log
    def __init__(
        self,
        keyspace: Keyspace,
        data: bytes | bytearray | memoryview | mmap,
        *,
        slots: bytes | None = None,
        preamble: bool = False,
        replace: bool = False,
        checked: bool = True,
        relaxed: bool = False,
        chunked: bool = False,
        partial: bool = False,
        drops_long: bool = False,
    ) -> None: ...
    @property
    def is_in_value(self) -> bool:
        """Whether the last step stopped in the middle of a value."""
    @property
    def needs_input(self) -> bool:
        """Whether the data has ended inside a value, so that `extend` must come next."""
    def extend(self, data: bytes | bytearray) -> None:
        """Continue with the next part of a partial file."""
    def close(self) -> None:
        """Free a value that has been read in part."""
    @property
    def position(self) -> int:
        """The number of bytes read. Once done, the offset of any content after the RDB data."""
    def read_slot_import(self) -> None:
        """Reject a Valkey slot import record with RdbError. A replica's loader overrides this."""

    def step(self, budget_us: int) -> bool:
        """Load for about `budget_us`, and return True when done. Raises RdbError.

        Without `chunked`, a single large value may exceed the budget.
        """
