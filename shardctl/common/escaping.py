"""Make untrusted text safe to display: in a terminal, a metric label or the dashboard."""

from __future__ import annotations


def printable(text: str | bytes) -> str:
    r"""Replace each byte that is not part of a printable UTF-8 character with \xHH. O(length)

    This covers terminal controls, line separators, and bidirectional and zero-width formatting.
    Backslashes are not escaped, so escaping twice is harmless, but two different inputs may give
    the same result.
    """
    if isinstance(text, bytes):
        text = text.decode("utf-8", "surrogateescape")
    if text.isprintable():
        return text
    return "".join(char if char.isprintable() else _hex(char) for char in text)


def _hex(char: str) -> str:
    errors = "surrogateescape" if "\udc80" <= char <= "\udcff" else "surrogatepass"
    return "".join(f"\\x{byte:02x}" for byte in char.encode("utf-8", errors))
