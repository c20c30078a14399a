"""Builds INFO's health section, which has the evidence that only the health checks need."""

from __future__ import annotations

import math
import time
from typing import TYPE_CHECKING

from actors.system.descriptors import clients_ceiling
from router.common.info import Fields
from router.config import derived
from router.control.clients.busy_scripts import SCRIPT, running
from router.control.info.figures import Figures
from sessions.net.tls_reload import SWITCHES

if TYPE_CHECKING:
    from router.acl.users import Acl
    from router.config import Config
    from router.control.clients.client_pause import ClientPause
    from router.control.health.monitor import HealthMonitor
    from router.control.lifecycle.endpoint import Endpoint
    from router.control.replication.data_loss import DataLoss


def health(
    figures: Figures,
    config: Config,
    acl: Acl,
    pause: ClientPause,
    endpoint: Endpoint,
    health_monitor: HealthMonitor,
    losses: DataLoss,
) -> Fields:
    paused = max(math.ceil(pause.until - pause.clock()), 0) if pause.mode else 0
    fields: Fields = [
        *figures.disk,
        ("data_losses", losses.count),
        ("last_data_loss_time", int(losses.last_time)),
        ("last_data_loss_since", int(losses.last_since)),
        ("client_pause_seconds", paused),
        (
            "requirepass_overridden",
            int(bool(config["requirepass"]) and acl.default.nopass and acl.default.enabled),
        ),
        ("maxclients_ceiling", clients_ceiling(config.values)),
        (derived.FIELD, derived.encode(config)),
        *health_monitor.readiness,
    ]
    for script in running(figures.stats.supervisor.plan.page)[:1]:
        fields.append(("busy_script", "SCRIPT" if script.state & SCRIPT else "FUNCTION"))
    for index, one in enumerate(figures.replication.replicas):
        if one.is_synced:
            age = health_monitor.offsets.age_seconds(one.offset, time.monotonic())
            fields.append((f"replica_age{index}", f"ip={one.ip},port={one.port},seconds={age}"))
    if any(config[name] for name in SWITCHES):
        for index, (name, expiry) in enumerate(endpoint.certificates.expiry_times.items()):
            text = f"directive={name},lifetime={expiry.lifetime},expires_at={expiry.end}"
            fields.append((f"certificate{index}", text))
    return fields
