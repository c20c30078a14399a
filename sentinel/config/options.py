"""Defines and parses the options of sentinel.conf, SENTINEL SET and SENTINEL CONFIG."""

from __future__ import annotations

import os
from collections.abc import Callable
from functools import partial
from typing import Final

from actors.system.diagnosis import LEVELS
from router.config import ValueRefused
from sentinel.core.address import PORT_MAX
from sentinel.core.messages import integer

Parser = Callable[[str], int | str]

BAD_QUORUM: Final = "Quorum must be 1 or greater."
BAD_PORT: Final = "Invalid port number."
DUPLICATE_NAME: Final = "Duplicate master name."


def _number(minimum: int, error: str, text: str) -> int:
    value = integer(text)
    if value is None:
        raise ValueRefused("argument couldn't be parsed into an integer")
    if value < minimum:
        raise ValueRefused(error)
    return value


parse_period = partial(_number, 1, "negative or zero time parameter.")
parse_quorum = partial(_number, 1, BAD_QUORUM)
parse_epoch = partial(_number, 0, "An epoch cannot be negative.")


def parse_port(text: str) -> int:
    port = integer(text)
    if port is None or not 0 <= port <= PORT_MAX:
        raise ValueRefused(BAD_PORT)
    return port


def _flag(text: str) -> bool:
    if text.lower() not in ("yes", "no"):
        raise ValueRefused("argument must be 'yes' or 'no'")
    return text.lower() == "yes"


def _level(text: str) -> str:
    if text.lower() not in LEVELS:
        raise ValueRefused("Invalid log level.")
    return text.lower()


def _script(kind: str, path: str) -> str:
    if path and not (os.path.isfile(path) and os.access(path, os.X_OK)):
        raise ValueRefused(f"{kind} script seems non existing or non executable")
    return path


def show(value: int | str) -> str:
    if isinstance(value, bool):
        return "yes" if value else "no"
    return str(value)


_GLOBAL: Final[dict[str, Parser]] = {
    "resolve-hostnames": _flag,
    "announce-hostnames": _flag,
    "announce-ip": str,
    "announce-port": parse_port,
    "sentinel-user": str,
    "sentinel-pass": str,
}
GLOBAL_IN_FILE: Final[dict[str, Parser]] = {**_GLOBAL, "deny-scripts-reconfig": _flag}
GLOBAL_AT_RUNTIME: Final[dict[str, Parser]] = {**_GLOBAL, "loglevel": _level}

SCRIPTS: Final[dict[str, Parser]] = {
    "notification-script": partial(_script, "Notification"),
    "client-reconfig-script": partial(_script, "Client reconfiguration"),
}
GROUP_IN_FILE: Final[dict[str, Parser]] = {
    "down-after-milliseconds": parse_period,
    "failover-timeout": parse_period,
    "parallel-syncs": partial(_number, 1, "parallel-syncs must be 1 or greater."),
    "master-reboot-down-after-period": partial(_number, 0, "negative time parameter."),
    "auth-user": str,
    "auth-pass": str,
    **SCRIPTS,
}
ALIASES: Final = {"primary-reboot-down-after-period": "master-reboot-down-after-period"}
"""Maps Valkey's option names to Redis's. Rewrites use Redis's names, which Valkey also reads."""
GROUP_AT_RUNTIME: Final[dict[str, Parser]] = {**GROUP_IN_FILE, "quorum": parse_quorum}


def canonical(option: str) -> str:
    """Return an option's name in lower case, with aliases resolved."""
    return ALIASES.get(option.lower(), option.lower())
