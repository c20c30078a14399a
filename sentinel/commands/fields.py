"""Lists a node's fields for SENTINEL MASTERS, REPLICAS and SENTINELS, in Redis's order."""

from __future__ import annotations

from sentinel.core.events import name_of
from sentinel.core.model import Group, Node, Peer, Server
from sentinel.core.state import State


def fields_of(state: State, group: Group, node: Node) -> dict[str, object]:
    """Return a node's fields for the replies of SENTINEL MASTER, REPLICAS and SENTINELS.

    Fields that do not apply to the node are None or absent.
    """
    now, endpoint, policy = state.now, node.endpoint, group.policy
    is_primary = node is group.primary

    def age(since: int | None) -> int | None:
        return None if since is None else now - since

    fields: dict[str, object] = {
        "name": name_of(state, group, node),
        "ip": state.announced(node.address),
        "port": node.address.port,
        "runid": endpoint.run_id,
        "flags": _flags(group, node),
        "link-pending-commands": len(node.link.pending),
        "link-refcount": node.link.groups,
        "failover-state": group.failover.stage.value if is_primary and group.failover else None,
        "last-ping-sent": age(endpoint.waiting_since) or 0,
        "last-ok-ping-reply": age(endpoint.healthy_at),
        "last-ping-reply": age(endpoint.replied_at),
        "s-down-time": age(node.down_since),
        "o-down-time": age(group.odown_since) if is_primary else None,
        "down-after-milliseconds": policy.down_after_milliseconds,
    }
    if isinstance(node, Peer):
        return fields | {
            "last-hello-message": age(node.hello_at),
            "voted-leader": node.vote.leader or "?",
            "voted-leader-epoch": node.vote.epoch,
        }
    assert isinstance(node, Server)
    fields |= {
        "info-refresh": info_age(state, node),
        "role-reported": node.role,
        "role-reported-time": age(node.role_since),
    }
    if is_primary:
        return fields | {
            "config-epoch": group.config_epoch,
            "num-slaves": len(group.replicas),
            "num-other-sentinels": len(group.peers),
            "quorum": policy.quorum,
            "failover-timeout": policy.failover_timeout,
            "parallel-syncs": policy.parallel_syncs,
            "notification-script": policy.notification_script or None,
            "client-reconfig-script": policy.client_reconfig_script or None,
        }
    replication = node.replication
    return fields | {
        "master-link-down-time": replication.link_down_ms,
        "master-link-status": "ok" if replication.link_up else "err",
        "master-host": replication.upstream[0],
        "master-port": replication.upstream[1],
        "slave-priority": replication.priority,
        "slave-repl-offset": replication.offset,
        "replica-announced": int(replication.announced),
    }


def info_age(state: State, server: Server) -> int:
    return 0 if server.info is None else state.now - server.reported_at


def _flags(group: Group, node: Node) -> str:
    is_primary, failover = node is group.primary, group.failover
    flags = {
        "s_down": node.is_down,
        "o_down": is_primary and group.odown_since is not None,
        group.kind_of(node): True,
        "disconnected": not node.is_connected,
        "master_down": isinstance(node, Peer) and node.sees_down,
    }
    if isinstance(node, Server):
        if failover:
            flags["failover_in_progress"] = is_primary
            flags["promoted"] = node is failover.chosen
            flags["force_failover"] = is_primary and failover.forced
            flags["coordinated_failover"] = is_primary and failover.coordinated
            if node in failover.syncs:
                flags[failover.syncs[node].value] = True
        flags["script_kill_sent"] = node.script_kill_sent
        if is_primary and group.policy.master_reboot_down_after_period:
            flags["master_reboot"] = node.rebooted_at is not None
    return ",".join(name for name, is_set in flags.items() if is_set)
