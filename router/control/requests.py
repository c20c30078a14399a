"""Requests that workers and shards send to the control process."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, cast

from actors.ipc.control import Message
from replication.orders import REPORT
from replication.primary.request import waits_path
from replication.replica.cluster_commands import NOTICES
from replication.replica.messages import ADMIT, ResyncRequest
from router.control.admin import Admin
from router.control.bus.node_data import NodeData
from router.control.clients.admin_blocks import AdminBlocks
from router.control.clients.redirections import find_client
from router.control.clients.refusals import Refusals, log_failure
from router.control.components import Components
from router.control.durability.aof.recovery import OPERATIONS, Recovery
from router.control.lifecycle.libraries import libraries_beside
from router.control.replication import sync_source
from router.control.supervisor.child import Child, Role
from router.control.topology.slot_migration.colocation import Colocator
from sessions.host import admin_blocks


@dataclass(frozen=True, slots=True)
class Requests:
    """Routes each control message to the component that answers it."""

    admin: Admin
    parts: Components
    recovery: Recovery
    refusals: Refusals
    uniting: Colocator
    node_data: NodeData | None
    blocks: AdminBlocks

    def answer(self, child: Child, message: Message) -> Any:
        """Return the reply, or an awaitable of it. Raises ValueError for an unknown operation."""
        parts = self.parts
        supervisor, saver, rewriter = parts["supervisor"], parts["saver"], parts["rewriter"]
        if message.get("op") == "admin":
            message["caller"]["process"] = child
            return supervisor.to_its_end(self.admin.dispatch(message))
        if message.get("op") == admin_blocks.BEGIN:
            return supervisor.to_its_end(self.blocks.begin(child, message["names"]))
        if message.get("op") == admin_blocks.END:
            self.blocks.end(child)
            return None
        if message.get("op") == "resync":
            return supervisor.to_its_end(
                parts["resync"].answer(child, cast("ResyncRequest", message))
            )
        if message.get("op") == ADMIT and parts["elections"] is not None:
            return self._admit(message)
        if message.get("op") == REPORT:
            parts["replication"].replicator.receive(message["status"])
            return None
        if message.get("op") == "locate-replicator":
            return parts["replication"].replicator.locate(waits_path)
        if message.get("op") == "move-keys":
            return supervisor.to_its_end(parts["open_slots"].move_keys(message))
        if message.get("op") == "others-keys":
            return parts["open_slots"].others_keys(child.index, message)
        if message.get("op") == "find-client":
            return find_client(supervisor, message["id"])
        if message.get("op") == "feed-due":
            parts["feed"].due.set()
            return None
        if message.get("op") == "cluster-relay" and self.node_data is not None:
            self.node_data.relay(message["messages"])
            return None
        if message.get("op") == NOTICES:
            if parts["bus"] is not None:
                parts["bus"].follow(message["notices"])
            return None
        if message.get("op") == "slot-samples":
            self.uniting.note(message["samples"])
            return None
        if message.get("op") == "idle-indexes":
            if not self.refusals.state["writes"]:
                workers = [one for one in supervisor.workers if one.ready and not one.is_stuck]
                supervisor.notify(workers[:1], {"op": "idle-indexes"})
            return None
        if message.get("op") == "libraries":
            return libraries_beside(supervisor, child)
        if message.get("op") in OPERATIONS:
            return self.recovery.answer(child, message)
        if message.get("op") in sync_source.OPERATIONS:
            needs = parts["config"], supervisor, parts["scheduler"], saver
            return sync_source.SyncSource(*needs, child).answer(message)
        if message.get("op") == "flushed":
            saver.flushed(child, message["changes"])
            return None
        if message.get("op") == "save-flushed":
            return saver.save_flushed(patiently=child.role is Role.WORKER)
        if message.get("op") == "log-lost":
            rewriter.fsync_failed()
            return None
        if message.get("op") == "log-problem":
            return self.refusals.refuse_writes(f"aof {child.index}", log_failure(message["error"]))
        raise ValueError(f"unknown request {message.get('op')!r} from {child.name}")

    async def _admit(self, request: Message) -> str:
        parts = self.parts
        assert parts["elections"] is not None
        if parts["sharing"] is not None and "resync" not in request:
            host, port = request["primary"]
            await parts["sharing"].meet_primary((host, port))
        return await parts["elections"].admit(request)
