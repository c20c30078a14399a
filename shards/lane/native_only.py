"""A decorator for commands whose handler is written in Cython."""

from __future__ import annotations

from collections.abc import Callable

from protocol.commands import Command


def native_only(declaration: Callable[[], None]) -> Callable[[], None]:
    """Mark a function as a stub that only declares a command whose handler is in Cython.

    The stub carries `@command` and a docstring, and is never called.
    """
    vars(declaration)["native_only"] = True
    return declaration


def is_native_only(command: Command) -> bool:
    return hasattr(command.handler, "native_only")
