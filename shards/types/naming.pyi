from collections.abc import Callable
from typing import TypeVar, TypeVarTuple

_T = TypeVar("_T")
_Args = TypeVarTuple("_Args")

def without_links(encode: Callable[[*_Args], _T], *args: *_Args) -> _T:
    """Return `encode(*args)`, with references to other keys left out of serialized values.

    DUMP uses this to omit the compaction rules of a time series.
    """
