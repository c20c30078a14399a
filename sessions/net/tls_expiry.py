"""Reads when the configured TLS certificates expire. `ssl` tells that only for a peer's."""

from __future__ import annotations

import base64
import calendar
import contextlib
import re
from pathlib import Path
from typing import Final

from sessions.net.tls_context import Settings

CA_FILE: Final = "tls-ca-cert-file"
FILES: Final = ("tls-cert-file", "tls-client-cert-file", CA_FILE)
PEM: Final = re.compile(rb"-----BEGIN (?:TRUSTED )?CERTIFICATE-----([^-]*)-----END")
VERSION_TAG: Final = 0xA0
UTC_TIME_TAG: Final = 0x17


def expiry_times(settings: Settings) -> dict[str, int]:
    """Return the Unix time at which each readable certificate file expires, by directive."""
    found = {}
    for name in FILES:
        with contextlib.suppress(IndexError, OSError, ValueError):
            if (path := Path(settings[name])).is_file():  # a pipe can be read only once
                ends = [_not_after(base64.b64decode(x)) for x in PEM.findall(path.read_bytes())]
                # A chain needs every link, but a CA bundle may keep roots that are no longer used.
                found[name] = max(ends) if name == CA_FILE else min(ends)
    return found


def _not_after(der: bytes) -> int:
    """Return the end of an X.509 certificate's validity. Raises IndexError, ValueError."""
    signed = _elements(_elements(der)[0][1])[0][1]
    _serial, _algorithm, _issuer, validity, *_ = (
        value for tag, value in _elements(signed) if tag != VERSION_TAG
    )
    tag, text = _elements(validity)[1]
    if tag == UTC_TIME_TAG:
        text = (b"20" if text < b"50" else b"19") + text
    return calendar.timegm((int(text[:4]), *(int(text[at : at + 2]) for at in range(4, 14, 2))))


def _elements(der: bytes) -> list[tuple[int, bytes]]:
    """Split consecutive DER elements into their tags and contents."""
    found, at = [], 0
    while at < len(der):
        tag, length, at = der[at], der[at + 1], at + 2
        if length & 0x80:
            end = at + (length & 0x7F)
            length, at = int.from_bytes(der[at:end]), end
        found.append((tag, der[at : at + length]))
        at += length
    return found
