"""Handles the read-only CLUSTER subcommands, which describe the cluster."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from cluster.bus.commands.call import Call, Handlers, node_of
from cluster.bus.core import bitmap, health
from cluster.bus.core.model import Node
from cluster.bus.core.node_lines import describe
from cluster.bus.core.packets import FAIL, FAILING, HANDSHAKE, PFAIL, Kind
from cluster.bus.core.state import State
from protocol.errors import CommandError
from protocol.reply import Reply

type Value = str | int | Sequence[Value] | Mapping[str, Value] | None


def myid(state: State, call: Call, reply: Reply) -> None:
    _write(reply, state.myself.id)


def myshardid(state: State, call: Call, reply: Reply) -> None:
    _write(reply, state.myself.shard_id)


def nodes(state: State, call: Call, reply: Reply) -> None:
    lines = (f"{describe(state, node, tls=call.tls)}\n" for node in state.nodes.values())
    reply.verbatim("".join(lines).encode())


def replicas(state: State, call: Call, reply: Reply) -> None:
    primary = node_of(state, call.args[2])
    if primary.is_replica:
        raise CommandError(b"ERR The specified node is not a master")
    _write(reply, [describe(state, node, tls=call.tls) for node in primary.replicas])


def count_failure_reports(state: State, call: Call, reply: Reply) -> None:
    reply.integer(len(health.reporters(state, node_of(state, call.args[2]))))


def info(state: State, call: Call, reply: Reply) -> None:
    counts = dict.fromkeys((0, PFAIL, FAIL), 0)
    for node in state.nodes.values():
        counts[node.flags & FAIL or node.flags & FAILING] += node.slots.bit_count()
    fields = {
        "state": "ok" if state.ok and state.server.serves else "fail",
        "slots_assigned": sum(counts.values()),
        "slots_ok": counts[0],
        "slots_pfail": counts[PFAIL],
        "slots_fail": counts[FAIL],
        "known_nodes": len(state.nodes),
        "size": len(state.table.voters),
        "current_epoch": state.table.current_epoch,
        "my_epoch": state.myself.leader.config_epoch,
    }
    for direction, counter in (("sent", state.stats.sent), ("received", state.stats.received)):
        for kind, count in sorted(counter.items()):
            name = Kind(kind).name.lower().replace("_", "-")
            fields[f"stats_messages_{name}_{direction}"] = count
        fields[f"stats_messages_{direction}"] = counter.total()
    text = "".join(f"cluster_{name}:{value}\r\n" for name, value in fields.items())
    text += f"total_cluster_links_buffer_limit_exceeded:{state.stats.overflows}\r\n"
    reply.verbatim(text.encode())


def slots(state: State, call: Call, reply: Reply) -> None:
    rows: list[tuple[int, bytes]] = []
    for owner in state.table.owners(bitmap.ALL):
        group = [owner, *(node for node in owner.replicas if _health(state, node) == "online")]
        part = Reply(call.resp)
        for node in group:
            _write(part, _slot_server(state, node, tls=call.tls))
        servers = part.take()
        rows += [
            (first, b"*%d\r\n:%d\r\n:%d\r\n%b" % (2 + len(group), first, last, servers))
            for first, last in bitmap.ranges(owner.slots)
        ]
    reply.raw(b"*%d\r\n%b" % (len(rows), b"".join(row for _, row in sorted(rows))))


def _slot_server(state: State, node: Node, *, tls: bool) -> Value:
    others = {"ip": node.address.ip} | ({"hostname": node.hostname} if node.hostname else {})
    others.pop(state.settings.endpoint_type, None)
    port = state.settings.client_port(node.address, tls=tls)
    return [_endpoint(state, node), port, node.id, others]


def shards(state: State, call: Call, reply: Reply) -> None:
    groups: dict[str, list[Node]] = {}
    for node in sorted(state.nodes.values(), key=lambda node: not node.slots):
        if not node.flags & HANDSHAKE:
            groups.setdefault(node.shard_id, []).append(node)
    reply.array(len(groups))
    for group in groups.values():
        ends = [end for pair in bitmap.ranges(sum(node.slots for node in group)) for end in pair]
        _write(reply, {"slots": ends, "nodes": [_shard_member(state, node) for node in group]})


def _shard_member(state: State, node: Node) -> Value:
    fields: dict[str, Value] = {
        "id": node.id,
        "port": state.settings.client_port(node.address, tls=False) or None,
        "tls-port": state.settings.client_port(node.address, tls=True) or None,
        "ip": node.address.ip,
        "endpoint": _endpoint(state, node) or "",
        "hostname": node.hostname or None,
        "role": "replica" if node.is_replica else "master",
        "replication-offset": _offset(state, node),
        "health": _health(state, node),
    }
    return {name: value for name, value in fields.items() if value is not None}


def links(state: State, call: Call, reply: Reply) -> None:
    rows: list[Value] = [
        {
            "direction": "from" if link.inbound else "to",
            "node": node.id,
            "create-time": state.unix_ms(link.created_at),
            "events": "rw" if link.connection.buffered_bytes else "r",
            "send-buffer-allocated": link.connection.buffered_bytes,
            "send-buffer-used": link.connection.buffered_bytes,
        }
        for node in state.nodes.values()
        for link in (node.link, node.inbound_link)
        if link and link.established
    ]
    _write(reply, rows)


def _endpoint(state: State, node: Node) -> str | None:
    choices = {"ip": node.address.ip, "hostname": node.hostname or "?"}
    return choices.get(state.settings.endpoint_type)


def _offset(state: State, node: Node) -> int:
    return state.offset if node is state.myself else node.offset


def _health(state: State, node: Node) -> str:
    if node.flags & FAIL:
        return "fail"
    return "loading" if node.is_replica and not _offset(state, node) else "online"


def _write(reply: Reply, value: Value) -> None:
    if value is None:
        reply.null()
    elif isinstance(value, int):
        reply.integer(value)
    elif isinstance(value, str):
        reply.bulk(value.encode())
    elif isinstance(value, Mapping):
        reply.map(len(value))
        for name, item in value.items():
            reply.bulk(name.encode())
            _write(reply, item)
    else:
        reply.array(len(value))
        for item in value:
            _write(reply, item)


HANDLERS: Final[Handlers] = {
    b"COUNT-FAILURE-REPORTS": count_failure_reports,
    b"INFO": info,
    b"LINKS": links,
    b"MYID": myid,
    b"MYSHARDID": myshardid,
    b"NODES": nodes,
    b"REPLICAS": replicas,
    b"SHARDS": shards,
    b"SLAVES": replicas,
    b"SLOTS": slots,
}
