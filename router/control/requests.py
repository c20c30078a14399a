"""Routes requests from the child processes to the router component that answers them."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from actors.ipc.messages import AdmitPrimary, ToRouter
from replication.primary.request import waits_path
from router.control.admin import Admin
from router.control.bus.node_data import NodeData
from router.control.clients.admin_blocks import AdminBlocks
from router.control.clients.redirections import find_client
from router.control.clients.refusals import aof_write_error
from router.control.components import Components
from router.control.durability.aof.recovery import Recovery
from router.control.group.membership.queries import QueryError
from router.control.lifecycle.libraries import libraries_beside
from router.control.replication.sync_source import SyncSource
from router.control.supervisor.child import Child, Role
from router.control.topology.slot_migration.colocation import Colocator


@dataclass(frozen=True, slots=True)
class Requests:
    """Routes each control message to the component that answers it."""

    admin: Admin
    parts: Components
    recovery: Recovery
    uniting: Colocator
    node_data: NodeData | None
    blocks: AdminBlocks

    def answer(self, child: Child, message: ToRouter) -> Any:
        """Handle a message from `child`, and return the reply or an awaitable of the reply.

        Raises ValueError for an unknown operation.
        """
        parts = self.parts
        supervisor, saver, rewriter = parts.supervisor, parts.saver, parts.rewriter
        match message["op"]:
            case "admin":
                message["caller"]["process"] = child
                return supervisor.to_its_end(self.admin.dispatch(message))
            case "begin-admin-block":
                return supervisor.to_its_end(self.blocks.begin(child, message["names"]))
            case "end-admin-block":
                self.blocks.end(child)
            case "confirm-block" if parts.sharing is not None:
                return supervisor.to_its_end(parts.sharing.confirm_block(message["client"]))
            case "resync":
                return supervisor.to_its_end(parts.resync.answer(child, message))
            case "admit-primary" if parts.member is not None:
                return self._admit(message)
            case "admit-primary":
                return parts.moving_in.refusal(message)
            case "replication-report":
                parts.replication.replicator.receive(message["status"])
            case "locate-replicator":
                return parts.replication.replicator.locate(waits_path)
            case "move-keys":
                return supervisor.to_its_end(parts.open_slots.move_keys(message))
            case "others-keys":
                return parts.open_slots.others_keys(child.index, message)
            case "find-client":
                return find_client(supervisor, message["id"])
            case "feed-due":
                parts.feed.due.set()
            case "cluster-relay" if self.node_data is not None:
                self.node_data.relay(message["messages"])
            case "cluster-notices":
                if parts.bus is not None:
                    parts.bus.follow(message["notices"])
            case "slot-samples":
                self.uniting.note(message["samples"])
            case "idle-indexes":
                if not parts.refusals.state["writes"]:
                    workers = [one for one in supervisor.workers if one.ready and not one.is_stuck]
                    supervisor.notify(workers[:1], {"op": "idle-indexes"})
            case "abandon-index":
                parts.memory.await_room_for_indexes(message["needed"] * len(supervisor.shards))
                return supervisor.ask(supervisor.shards, message)
            case "libraries":
                return libraries_beside(supervisor, child)
            case "recover" | "recovered" | "together":
                return self.recovery.answer(child, message)
            case "stream-switch" | "stream-snapshot":
                source = SyncSource(parts.config, supervisor, parts.scheduler, saver, child)
                return source.answer(message)
            case "flushed":
                saver.flushed(child, message["changes"])
                parts.moving_in.flushed()
            case "save-flushed":
                return saver.save_flushed(patiently=child.role is Role.WORKER)
            case "log-lost":
                rewriter.fsync_failed()
            case "log-problem":
                error = aof_write_error(message["error"])
                return parts.refusals.refuse_writes(f"aof {child.index}", error)
            case operation:
                raise ValueError(f"unknown request {operation!r} from {child.name}")
        return None

    async def _admit(self, request: AdmitPrimary) -> str:
        parts = self.parts
        assert parts.member is not None
        if "resync" not in request:
            host, port = request["primary"]
            try:
                if reason := await parts.member.roster.refusal((host, port)):
                    return reason
            except QueryError as error:
                return f"cannot check its group: {error}"
            if parts.sharing is not None:
                await parts.sharing.meet_primary((host, port))
        return await parts.member.elections.admit(request)
