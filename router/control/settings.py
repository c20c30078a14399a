"""Applies CONFIG SET to the router process itself, for example to its title and OOM score."""

from __future__ import annotations

import contextlib
import os
from typing import TYPE_CHECKING

from actors.ipc.pressure import PRESSURE
from actors.system.collation import accepts_locale
from actors.system.descriptors import DIRECTIVES as DESCRIPTORS
from actors.system.descriptors import allow_clients
from actors.system.diagnosis import apply_diagnosis
from router.common import log
from router.config import Config, set_failed
from router.config.directives import BY_NAME
from router.control.process.dashboard import Dashboard
from router.control.process.oom import OomScore
from router.control.process.titles import TemplateError, expand, name_router
from router.control.supervisor.supervisor import Supervisor

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues


class RouterSettings:
    """Applies the directives that affect the router process."""

    def __init__(self, config: Config, supervisor: Supervisor, dashboard: Dashboard) -> None:
        self._config = config
        self._supervisor = supervisor
        self._dashboard = dashboard
        self._oom_score = OomScore()
        self._is_replica = False

    def set_role(self, is_replica: bool) -> None:
        if is_replica != self._is_replica:
            self._is_replica = is_replica
            log.set_role("S" if is_replica else "M")
            with contextlib.suppress(OSError):  # already logged
                self.adjust_oom_score(self._config.values)

    def probe(self, changes: ConfigValues) -> None:
        """Raise SetError if the dashboard could not listen where `changes` says."""
        self._dashboard.probe(changes)

    def apply(self, changes: ConfigValues) -> None:
        """Apply the directives in `changes` to the router, all or none. Raises SetError."""
        causes = [name for name in changes if name in DESCRIPTORS]
        if causes:
            settings: ConfigValues = {**self._config.values, **changes}
            allowed = allow_clients(settings["maxclients"], settings)
            if settings["maxclients"] > allowed:
                raise set_failed(
                    causes[0],
                    "The operating system is not able to handle the specified number of clients, "
                    f"try with {allowed}",
                )
        if "proc-title-template" in changes:
            try:
                expand(changes["proc-title-template"], self._config, "")
            except TemplateError:
                raise set_failed(
                    "proc-title-template",
                    "template format is invalid or contains unknown variables",
                ) from None
        if "locale-collate" in changes and not accepts_locale(changes["locale-collate"]):
            raise set_failed("locale-collate", "Invalid locale name")
        adjusted = [name for name in ("oom-score-adj", "oom-score-adj-values") if name in changes]
        if adjusted:
            try:
                self.adjust_oom_score({**self._config.values, **changes})
            except OSError:
                with contextlib.suppress(OSError):
                    self.adjust_oom_score(self._config.values)
                raise set_failed(
                    adjusted[0], "Failed to set current oom_score_adj. Check server logs."
                ) from None
        self._dashboard.apply(changes)
        # Nothing below can fail.
        if "proc-title-template" in changes:
            name_router(self._config, changes["proc-title-template"])
        apply_diagnosis(changes)
        if "memory-limit" in changes:
            PRESSURE.set_stated_limit(changes["memory-limit"])

    def adjust_oom_score(self, values: ConfigValues) -> None:
        """Set the OOM score of all processes from the directives in `values`.

        On failure, log the error and raise OSError.
        """
        mode, numbers = (
            BY_NAME[name].kind.show(values[name])
            for name in ("oom-score-adj", "oom-score-adj-values")
        )
        self._oom_score.apply(
            mode, numbers, [os.getpid(), *self._supervisor.pids()], replica=self._is_replica
        )
