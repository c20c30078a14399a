"""Reads when the configured TLS certificates expire. `ssl` tells that only for a peer's."""

from __future__ import annotations

import base64
import contextlib
import re
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues


CA_FILE: Final = "tls-ca-cert-file"
OWN_FILES: Final = ("tls-cert-file", "tls-client-cert-file")
PEM: Final = re.compile(rb"-----BEGIN (?:TRUSTED )?CERTIFICATE-----([^-]*)-----END")
VERSION_TAG: Final = 0xA0
UTC_TIME_TAG: Final = 0x17


class Expiry(NamedTuple):
    end: int  # Unix time
    lifetime: int  # seconds


class Certificate(NamedTuple):
    subject: bytes
    issuer: bytes
    expiry: Expiry


def expiry_times(settings: ConfigValues) -> dict[str, Expiry]:
    """Return when each readable certificate file stops being valid, by directive.

    An issuer gets at least the lifetime of the certificate that depends on it, since no renewal of
    that certificate is due sooner.
    """
    chains = {name: chain for name in OWN_FILES if (chain := _read(settings[name]))}
    found = {name: _earliest(chain, chain[0]) for name, chain in chains.items()}
    if bundle := _read(settings[CA_FILE]):
        paths = [(_issuers(chain[-1].issuer, bundle), chain[0]) for chain in chains.values()]
        used = [_earliest(path, leaf) for path, leaf in paths if path]
        # A bundle may keep roots that are no longer used.
        found[CA_FILE] = min(used, default=max(one.expiry for one in bundle))
    return found


def _earliest(chain: list[Certificate], leaf: Certificate) -> Expiry:
    end, lifetime = min(one.expiry for one in chain)
    return Expiry(end, max(lifetime, leaf.expiry.lifetime))


def _issuers(name: bytes, bundle: list[Certificate]) -> list[Certificate]:
    """Return the chain in `bundle` from the subject `name` upwards that is valid for longest."""
    rest = [one for one in bundle if one.subject != name]
    chains = ([one, *_issuers(one.issuer, rest)] for one in bundle if one.subject == name)
    return max(chains, key=lambda chain: min(one.expiry for one in chain), default=[])


def _read(file: str) -> list[Certificate]:
    with contextlib.suppress(IndexError, OSError, ValueError):
        if (path := Path(file)).is_file():  # a pipe can be read only once
            return [_parse(base64.b64decode(one)) for one in PEM.findall(path.read_bytes())]
    return []


def _parse(der: bytes) -> Certificate:
    """Parse an X.509 certificate. Raises IndexError, ValueError."""
    signed = _elements(_elements(der)[0][1])[0][1]
    _serial, _algorithm, issuer, validity, subject, *_ = (
        value for tag, value in _elements(signed) if tag != VERSION_TAG
    )
    start, end = (_time(*one) for one in _elements(validity))
    return Certificate(subject, issuer, Expiry(end, end - start))


def _time(tag: int, text: bytes) -> int:
    if tag == UTC_TIME_TAG:
        text = (b"20" if text < b"50" else b"19") + text
    month, day, hour, minute, second = (int(text[at : at + 2]) for at in range(4, 14, 2))
    return int(datetime(int(text[:4]), month, day, hour, minute, second, tzinfo=UTC).timestamp())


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
