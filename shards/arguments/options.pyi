"""Declarative option parsing: `Options(Option("NX", excludes=...), ...)`.

As in Redis, options are read left to right and the first error is raised. An unknown keyword, a
missing value or a conflict with an earlier option is a syntax error. Values are converted as they
are read, so conversion errors follow the same order.
"""

from collections.abc import Callable
from typing import Any, final

INT64_MIN: int
INT64_MAX: int
INT32_MIN: int
INT32_MAX: int

@final
class Option:
    """An option keyword, with or without a value.

    `convert` parses the argument after the keyword, or raises CommandError. Without it, the option
    is a flag whose value is True. `excludes` lists the options that must not precede it.
    """

    @property
    def name(self) -> bytes: ...
    @property
    def convert(self) -> Callable[[bytes], Any] | None: ...
    @property
    def excludes(self) -> tuple[bytes, ...]: ...
    def __init__(
        self,
        name: bytes,
        convert: Callable[[bytes], Any] | None = None,
        excludes: tuple[bytes, ...] = (),
    ) -> None: ...

@final
class Options:
    """The options that one command accepts."""

    @property
    def by_name(self) -> dict[bytes, Option]: ...
    def __init__(self, *options: Option) -> None: ...
    def parse(self, args: list[bytes], start: int) -> dict[bytes, Any]:
        """Parse args[start:]. The last value of a repeated option wins. O(arguments)"""

def word(argument: bytes) -> bytes:
    """Return an argument in upper case and truncated at any NUL, for comparison with keywords."""

def as_is(argument: bytes) -> bytes:
    """Return the argument unchanged, for values that are validated after all options."""

def int64(argument: bytes, error: bytes | None = None) -> int:
    """Parse a strict 64-bit integer. Raises CommandError, with the message `error` if given."""

def int32(argument: bytes, error: bytes | None = None) -> int:
    """Parse a 32-bit integer, such as a database number.

    Raises CommandError, with the message `error` if given. By default, an out-of-range number has a
    different message from an invalid one.
    """
