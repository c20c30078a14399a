from mmap import mmap

from typing_extensions import disjoint_base

from shards.keyspace.keyspace import Keyspace

class RdbError(Exception):
    """The file can't be loaded; the text says why, as redis-server's log does."""

@disjoint_base
class RdbLoader:
    """One file on its way into a keyspace.

    slots: load keys of these only (a byte for each slot, 1: it is wanted); None: all.
    preamble: it is the base of a log, whose keys are as they were: expired ones come in, too.
    replace: keys that are there already are replaced, instead of being a mistake of the file.
    """

    version: int  # of the file; 0: not known yet
    done: bool
    loaded: int  # keys
    expired: int  # keys that had, and were left out
    empty: list[bytes]  # keys without elements, which are left out
    aux: list[tuple[bytes, bytes]]
    libraries: list[bytes]  # of functions: their texts
    remarks: list[str]  # for the log
    def __init__(
        self,
        keyspace: Keyspace,
        data: bytes | bytearray | memoryview | mmap,
        *,
        slots: bytes | None = None,
        preamble: bool = False,
        replace: bool = False,
        checked: bool = True,
    ) -> None: ...
    @property
    def position(self) -> int:
        """How many bytes were read; once it is done, where the file's other content begins."""
    def read_slot_import(self) -> None:
        """Raises RdbError: only a replica, which gets the rest of the slots, may accept it."""

    def step(self, budget_us: int) -> bool:
        """Go on for about so long; whether all is loaded. Raises RdbError.

        A single large value takes as long as it takes.
        """
