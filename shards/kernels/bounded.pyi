"""Implements the arithmetic of INCREX BYFLOAT, in C long double."""

def parse_bounds(increment: bytes, low: bytes | None, high: bytes | None) -> None:
    """Validate the arguments of `add_bounded`. Raises CommandError."""

def add_bounded(
    value: bytes | None, increment: bytes, low: bytes | None, high: bytes | None, saturate: bool
) -> tuple[bytes, bytes, bool]:
    """Add `increment` to `value` (None: 0), within the bounds `low` and `high`.

    Return the result, the increment applied, and whether to store the result. A sum that is out of
    bounds is clamped if `saturate` is set, and otherwise leaves the value unchanged. Raises
    CommandError.
    """
