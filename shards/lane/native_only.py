"""Declares that the handler of a command is native."""

from __future__ import annotations

from collections.abc import Callable

from protocol.commands import Command


def native_only(declaration: Callable[[], None]) -> Callable[[], None]:
    """Mark a function that only carries `@command` and a docstring. It is never called."""
    vars(declaration)["native_only"] = True
    return declaration


def is_native_only(command: Command) -> bool:
    return hasattr(command.handler, "native_only")
