"""Checks passwords and certificates."""

from __future__ import annotations

import ipaddress
from collections.abc import Iterator
from typing import Final

from shardctl.common import render
from shardctl.common.status import parse_fields, with_prefix
from shardctl.diagnosis.checks.model import Finding, Level, Limits, check, note, risk, wrong
from shardctl.diagnosis.checks.reading import RATE_SECONDS_MIN, Reading, Source

DENIED: Final = Limits(10, 100)
EXPIRY_SECONDS: Final = Limits(14 * 86400, 2 * 86400)
EXPIRY_SHARE: Final = Limits(1 / 6, 1 / 20)
"""Automatic renewal usually comes with a third of the lifetime left, or more."""


@check("access", Source.CONFIG, Source.ACL)
def access(reading: Reading) -> Iterator[Finding]:
    """Other machines can use all commands without a password"""
    if not reading.is_public or not _is_open(reading.settings):
        return
    what = "Anyone who can reach this host can read and modify all data: no password is required."
    if reading.settings.get("enable-debug-command") == "yes":
        what += " DEBUG is enabled too."
    yield wrong(
        what,
        "Set requirepass, configure ACL users, or listen on loopback only (bind 127.0.0.1 -::1).",
        Level.ADVICE,
    )


@check("password")
def password(reading: Reading) -> Iterator[Finding]:
    """`requirepass` is set, but the default user needs no password"""
    if reading.count("requirepass_overridden"):
        yield risk(
            "requirepass has no effect: the default user needs no password. An aclfile without a "
            "'user default' line removes it, and so does the rule nopass.",
            "Add 'user default on >PASSWORD ~* &* +@all' to the aclfile, and run ACL LOAD. Without "
            "an aclfile, run ACL SETUSER default >PASSWORD, and correct the config file.",
            Level.CRITICAL,
        )


@check("denied", limits=DENIED)
def denied(reading: Reading) -> Iterator[Finding]:
    """Authentication failures in the last minute"""
    total, remedy = reading.count("acl_access_denied_auth"), "Run ACL LOG to identify the clients."
    count = reading.increase("acl_access_denied_auth")
    if (rate := reading.per_minute(count)) >= DENIED.warning:
        yield note(f"Authentication failures {reading.window}: {count}", remedy, DENIED.level(rate))
    elif total >= DENIED.warning and reading.past.seconds < RATE_SECONDS_MIN:
        # So short a time can fall between two bursts.
        yield note(f"Authentication failures since the start: {total}", remedy, Level.ADVICE)


@check("certificate")
def certificate(reading: Reading) -> Iterator[Finding]:
    """A certificate or its issuer has under 14 days and a sixth of its lifetime left"""
    for one in map(parse_fields, with_prefix(reading.info, "certificate").values()):
        name, left = one["directive"], int(one["expires_at"] - reading.now)
        lifetime = one["lifetime"]
        remedy = f"Renew it, and load it with 'shardctl config set {name} FILE'."
        if left <= 0:
            yield wrong(f"The certificate in {name} expired {render.duration(-left)} ago.", remedy)
        elif left <= min(EXPIRY_SECONDS.warning, lifetime * EXPIRY_SHARE.warning):
            is_urgent = left <= min(EXPIRY_SECONDS.critical, lifetime * EXPIRY_SHARE.critical)
            yield risk(
                f"The certificate in {name} expires in {render.duration(left)}.",
                remedy,
                Level.CRITICAL if is_urgent else Level.WARNING,
            )


def _is_open(settings: dict[str, str]) -> bool:
    """Return whether the server's non-TLS port accepts clients from other machines."""
    if settings.get("protected-mode") != "no" or settings.get("port") == "0":
        return False
    return not all(map(_is_loopback, settings.get("bind", "").split() or ["*"]))


def _is_loopback(address: str) -> bool:
    try:
        return ipaddress.ip_address(address.lstrip("-")).is_loopback
    except ValueError:  # a hostname, or "*"
        return address.lstrip("-") == "localhost"


CHECKS: Final = (access, password, denied, certificate)
