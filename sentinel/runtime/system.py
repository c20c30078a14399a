"""Implements the sentinel state machine's `Environment` with real clocks, sockets and files."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Sequence
from random import SystemRandom
from typing import Final

from protocol.commands import CommandTable
from protocol.settings.words import text_of
from router.acl.users import Acl
from router.common.log import logger
from router.common.resolver import Resolver
from sentinel.config.loader import load
from sentinel.config.writer import ConfigWriter, Directives
from sentinel.core.environment import Receiver
from sentinel.core.state import State
from sentinel.runtime.outbound import Outbound
from sentinel.runtime.scripts import Scripts
from sessions.net.tls_context import client_context
from sessions.net.tls_reload import CertificateWatcher

SIMULATED_CRASH_CODE: Final = 99


class System:
    def __init__(self, path: str, overrides: str, table: CommandTable) -> None:
        """Load the config file at `path`, followed by the config lines in `overrides`.

        Raises ConfigError, OSError, TlsError, UsersError.
        """
        self.resolver = Resolver()
        self.state = State(self, SystemRandom())
        self.scripts = Scripts(self.state)
        self.config = load(self.state, path, overrides)
        self.acl = Acl(self.config, table)
        self.on_event: Callable[[str, str], None] | None = None
        self.certificates = CertificateWatcher(self.config.values)
        self.load_tls()
        # Included users are saved only once they change, as a copy would hide later edits there.
        defined = {("user", name) for name, *_ in self.config.lines.get("user", [])}
        included, lines = defined - self.config.own, map(text_of, self.acl.lines())
        self._included_users = {one for one in lines if tuple(one.split(" ")[:2]) in included}
        self._writer = ConfigWriter(self.config.file, self._directives)

    def load_tls(self) -> None:
        """Load the certificates for outgoing connections. Raises TlsError."""
        self._tls = client_context(self.config.values) if self.config["tls-replication"] else None

    def now(self) -> int:
        # This clock keeps running while the machine is suspended, so resuming triggers TILT mode.
        return time.clock_gettime_ns(time.CLOCK_BOOTTIME) // 1_000_000

    def connect(self, ip: str, port: int, receiver: Receiver) -> Outbound:
        return Outbound(ip, port, receiver, self._tls, self.config["bind-source-addr"])

    def resolve(self, host: str) -> str:
        return self.resolver.cached(host)

    def save(self) -> bool:
        try:
            self._writer.save(self.state)
        except OSError as error:
            logger.warning(
                "Failed to save %s: %s. Sentinel cannot vote until it can write this file and "
                "its directory.",
                self.config.file,
                error.strerror,
            )
            return False
        return True

    def log(self, level: int, text: str) -> None:
        logger.log(level, "%s", text.replace("\n", "\\n"))

    def publish(self, channel: str, text: str) -> None:
        if self.on_event is not None:
            self.on_event(channel, text)

    def run_script(self, argv: Sequence[str]) -> None:
        self.scripts.add(argv)

    def crash(self) -> None:
        logger.warning("Exiting as requested by SENTINEL SIMULATE-FAILURE")
        os._exit(SIMULATED_CRASH_CODE)

    def _directives(self) -> Directives:
        users = () if self.config["aclfile"] else map(text_of, self.acl.lines())
        return {
            "loglevel": [f"loglevel {self.state.settings.loglevel}"],
            "user": [line for line in users if line not in self._included_users],
        }
