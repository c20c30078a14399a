from collections.abc import Iterable, Sequence
from typing import Any, final

from shards.keyspace.keyspace import Keyspace
from shards.lane.context import Context
from shards.modules.json.path import Path
from shards.modules.json.selection import Address, Match
from shards.modules.json.text import Layout

@final
class Document:
    """A key's JSON document. It must not be used after anything else has changed the key.

    Methods that evaluate paths raise CommandError if they exceed the work limit, which is counted
    in steps (see limits.py).
    """

    @staticmethod
    def parse(text: bytes) -> Document:
        """Parse JSON text into a standalone document, which belongs to no key."""
    def values(self, path: Path) -> list[Any]:
        """Return a path's matches as Python values."""
    def texts(self, path: Path) -> list[bytes]:
        """Return each of a path's matches as compact JSON."""
    def text(self, path: Path, as_array: bool = False) -> bytes | None:
        """Return a path's first match as compact JSON, or None if it has no match.

        With `as_array`, return a JSON array of all the matches.
        """
    def select(self, path: Path) -> list[Match]:
        """Return a path's matches.

        All calls of `select`, `format` and `spend` on this object share one work limit.
        """
    def select_for_write(self, path: Path) -> list[Match]:
        """Like `select`, but also charge the work limit for computing the matches' addresses."""
    def spend(self, steps: int) -> None:
        """Charge `steps` to the work limit, for other work that grows with the match count."""
    def format(self, paths: dict[bytes, Path], layout: Layout | None) -> bytes | None:
        """Return the text of JSON.GET's reply.

        Return None if all `paths` are legacy paths and one of them has no match.
        """
    def at(self, address: Address) -> Match | None:
        """Return the value at an address, or None. O(depth)"""
    def admit(self, additions: Iterable[tuple[Address, Any]]) -> None:
        """Raise CommandError if adding each value at its address would exceed a document limit.

        The limits are on depth and size. The methods that change the document do not check them.
        """
    def put(self, address: Address, value: Any) -> None:
        """Replace a value, or add a member. O(depth + both values)"""
    def remove_member(self, address: Address) -> None:
        """Remove an object member. O(depth + the value)"""
    def remove_elements(self, address: Address, indexes: Sequence[int]) -> None:
        """Remove the elements at `indexes`, which must ascend, from the array at `address`.

        O(depth + the removed values + the elements after the first of them)
        """
    def insert_elements(self, address: Address, index: int, values: list[Any]) -> None:
        """Insert values into an array. O(depth + the values + the elements after them)"""
    def check(self) -> None:
        """Raise AssertionError if an invariant is broken. O(n)"""

def find_document(keyspace: Keyspace, database: int, name: bytes) -> Document | None:
    """Return the document at key `name`, or None if the key is missing or has another type.

    The lookup has no side effects, and ignores the key's TTL.
    """

def open_document(ctx: Context, name: bytes, write: bool = False) -> Document | None:
    """Look up key `name` for a command, and return its document, or None if the key is missing.

    Raises CommandError if the key has another type.
    """

def admit_document(ctx: Context, value: Any) -> None:
    """Raise CommandError if a value exceeds the limits of a document."""

def store_document(ctx: Context, name: bytes, value: Any) -> None:
    """Create or replace the document at a key that was opened for writing, keeping any TTL."""
