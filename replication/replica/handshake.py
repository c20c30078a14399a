"""Runs the replica's side of the replication handshake, without I/O.

Each step is a generator. It yields the bytes to send to the primary, and is sent the next line of
the reply.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Generator
from typing import TYPE_CHECKING, Final, NamedTuple

from protocol.client.redaction import login_error
from protocol.client.requests import encode
from protocol.settings.json_rules import ALL_RULES, rules_of_redis
from protocol.version import TOO_OLD
from replication.history import Position
from replication.replica.errors import LinkError, printable

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues

READS_VALKEY: Final = b"9.2.0"
"""The newest Valkey whose RDB version shardis reads."""
PING_REPLIES: Final = (b"+", b"-NOAUTH", b"-NOPERM", b"-ERR operation not permitted")
TRY_LATER: Final = (b"-NOMASTERLINK", b"-LOADING")
FULL_RESYNC: Final = re.compile(rb"\+FULLRESYNC (\w{40}) (\d{1,18})")
PORT: Final = re.compile(rb":(\d{1,5})")
RELAYED_RULES: Final = re.compile(rb"\+OK json-rules=(\d{1,9})")
JSON_MODULE: Final = re.compile(rb" ReJSON \$3 ver :(\d{1,9}) ")
ERROR: Final = re.compile(rb"-[A-Z]+ ")
HELLO_LINES_MAX: Final = 10_000
CONTINUE: Final = re.compile(rb"\+CONTINUE(?: (\w{40}))?")

logger = logging.getLogger("shardis")


class Resync(NamedTuple):
    """The primary's answer to PSYNC."""

    is_full: bool
    replid: str
    offset: int
    json_rules: int = 0
    """If the primary is itself a replica: its primary's flags from protocol/settings/json_rules."""


def greet(settings: ConfigValues) -> Generator[bytes, bytes, int]:
    """Yield the PING, AUTH and REPLCONF requests that precede PSYNC. Raises LinkError.

    Return flags that make this replica run JSON commands exactly as the primary's version does.
    """
    reply = yield encode([b"PING"])
    if not reply.startswith(PING_REPLIES):
        raise LinkError(f"Error reply to PING from master: '{printable(reply)}'")
    logger.info("Master replied to PING, replication can continue...")
    if settings["masterauth"]:
        user = [_raw(settings["masteruser"])] if settings["masteruser"] else []
        password = _raw(settings["masterauth"])
        reply = yield encode([b"AUTH", *user, password])
        if reply.startswith(b"-"):
            raise LinkError(f"Unable to AUTH to MASTER: {printable(login_error(reply, password))}")
    options = [[b"listening-port", b"%d" % _announced_port(settings)]]
    if settings["replica-announce-ip"]:
        options.append([b"ip-address", _raw(settings["replica-announce-ip"])])
    options.append([b"capa", b"eof", b"capa", b"psync2", b"capa", b"json-rules"])
    if settings.get("sentinel-group") or settings.get("min-sync-replicas"):
        options[-1] += [b"capa", b"sync"]  # other servers ignore an unknown capability
    for option in options:
        reply = yield encode([b"REPLCONF", *option])
        if reply.startswith(b"-"):
            logger.info(
                "(Non critical) Master does not understand REPLCONF %s: %s",
                option[0].decode(),
                printable(reply),
            )
    # Valkey sends hash field TTLs only to replicas that announce a recent enough version. Redis
    # rejects the option.
    reply = yield encode([b"REPLCONF", b"version", READS_VALKEY])
    if reply.startswith(b"-ERR Unrecognized"):
        return (yield from _json_rules())
    found = RELAYED_RULES.fullmatch(reply)  # only shardctl migrate's relay replies like this
    return int(found[1]) & ALL_RULES if found else 0


def _json_rules() -> Generator[bytes, bytes, int]:
    """Detect the primary's JSON version, by yielding requests and receiving reply lines.

    Return flags that make this replica run JSON commands exactly as that version does.
    """
    # Read the RedisJSON version from HELLO, because INFO would need an ACL permission. A bare
    # SHARDIS always fails, so its error marks the end of HELLO's reply. That error also tells
    # Redis from shardis 0.2.0, whose JSON writes would have other results here.
    lines = [(yield encode([b"HELLO"]) + encode([b"SHARDIS"])), (yield b"")]
    while not ERROR.match(lines[-1]):
        if len(lines) == HELLO_LINES_MAX:
            raise LinkError("Bad protocol from MASTER: the reply to HELLO is too long")
        lines.append((yield b""))
    if lines[-1].startswith(b"-ERR wrong number of arguments"):
        raise LinkError(f"The master {TOO_OLD}")
    found = JSON_MODULE.search(b" ".join(lines))
    return rules_of_redis(int(found[1])) if found else 0


def primary_port(settings: ConfigValues) -> Generator[bytes, bytes, int]:
    """Yield a request for the primary's `primary-port`. Return that port, or 0 if it has none.

    This replica forwards the clients of its own `primary-port` to the returned port.
    """
    reply = yield encode([b"REPLCONF", b"primary-port", b"tls" if settings["tls-port"] else b"tcp"])
    if (found := PORT.fullmatch(reply)) and int(found[1]) <= 65535:
        return int(found[1])
    logger.warning(
        "Cannot relay clients: the master has no usable primary-port: %s", printable(reply)
    )
    return 0


def relay_id(proposed: str) -> Generator[bytes, bytes, str]:
    """Yield a request that registers an ID for this replica. Return the ID, or "" if refused.

    The replica labels the client connections that it forwards to the primary with this ID. The
    primary can then close them if it loses the replica.
    """
    reply = yield encode([b"REPLCONF", b"relay-id", proposed.encode()])
    return proposed if reply.startswith(b"+") else ""


def psync(position: Position | None, *, failover: bool) -> Generator[bytes, bytes, Resync]:
    """Yield a PSYNC request, and return the primary's parsed answer. Raises LinkError.

    It asks to resume after `position`, or for a full sync if that is None. `failover` adds the
    FAILOVER option.
    """
    if position is None:
        logger.info("Partial resynchronization not possible (no cached master)")
        replid, offset = "?", -1
    else:
        replid, offset = position.replid, position.offset + 1
        logger.info("Trying a partial resynchronization (request %s:%d).", replid, offset)
    request = [b"PSYNC", replid.encode(), b"%d" % offset]
    reply = yield encode([*request, b"FAILOVER"] if failover else request)
    rules = 0
    if found := RELAYED_RULES.fullmatch(reply):
        rules = int(found[1]) & ALL_RULES
        reply = yield b""
    if found := FULL_RESYNC.fullmatch(reply):
        resync = Resync(True, found[1].decode(), int(found[2]), rules)
        logger.info("Full resync from master: %s:%d", resync.replid, resync.offset)
        return resync
    if position is not None and (found := CONTINUE.fullmatch(reply)):
        logger.info("Successful partial resynchronization with master.")
        resync = Resync(False, found[1].decode() if found[1] else replid, position.offset, rules)
        if resync.replid != replid:
            logger.info("Master replication ID changed to %s", resync.replid)
        return resync
    if reply.startswith(TRY_LATER):
        raise LinkError(
            f"Master is currently unable to PSYNC but should be in the future: {printable(reply)}"
        )
    raise LinkError(f"Unexpected reply to PSYNC from master: {printable(reply)}")


def _announced_port(settings: ConfigValues) -> int:
    tls_port = settings["tls-port"] if settings["tls-replication"] else 0
    return int(settings["replica-announce-port"] or tls_port or settings["port"])


def _raw(value: str | bytes) -> bytes:
    return value if isinstance(value, bytes) else value.encode(errors="surrogateescape")
