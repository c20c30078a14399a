"""Make untrusted text safe to display: in a terminal, a metric label or the dashboard."""

from __future__ import annotations


def printable(text: str | bytes) -> str:
    r"""Escape unprintable characters and invalid UTF-8 in `text` as \xHH, byte by byte. O(length)

    Terminal controls, line separators, and bidirectional and zero-width characters are all escaped.
    Backslashes are not, so a second call changes nothing, but the escaping cannot be reversed.
    """
    if isinstance(text, bytes):
        text = text.decode("utf-8", "surrogateescape")
    if text.isprintable():
        return text
    return "".join(char if char.isprintable() else _hex(char) for char in text)


def _hex(char: str) -> str:
    errors = "surrogateescape" if "\udc80" <= char <= "\udcff" else "surrogatepass"
    return "".join(f"\\x{byte:02x}" for byte in char.encode("utf-8", errors))
