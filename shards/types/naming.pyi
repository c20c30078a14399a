from collections.abc import Callable
from typing import TypeVar, TypeVarTuple

_T = TypeVar("_T")
_Args = TypeVarTuple("_Args")

def without_links(encode: Callable[[*_Args], _T], *args: *_Args) -> _T:
    """Call a function that serializes values, which then leave out their links to other keys."""
