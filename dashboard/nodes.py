"""Builds the data for the dashboard's cluster panel: each node's role and health."""

from __future__ import annotations

from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from dashboard.sessions import Session
from shardctl.common.client import ProtocolError
from shardctl.common.escaping import printable
from shardctl.common.nodes import parse_cluster


async def cluster_nodes(request: Request, session: Session) -> Response:
    """Return the role and health of every cluster node as JSON, as this server sees them."""
    info, nodes = [await session.read("CLUSTER", part) for part in ("INFO", "NODES")]
    try:
        cluster = parse_cluster(info.decode(errors="replace"), nodes.decode(errors="replace"))
    except ProtocolError as error:
        raise HTTPException(502, printable(str(error))) from None
    rows = [
        {
            "id": printable(node.id),
            "address": printable(node.address),
            "hostname": printable(node.hostname),
            "myself": node.myself,
            "role": node.role,
            "health": node.health,
            "epoch": node.epoch,
            "slots": node.slot_count,
            "remark": printable(cluster.remark(node)),
        }
        for node in cluster.nodes
    ]
    # `served` is the slot ranges of this node, or of its primary if it is a replica.
    owner = next((node.primary or node.id for node in cluster.nodes if node.myself), "")
    served = next((node.slots for node in cluster.nodes if node.id == owner), [])
    return JSONResponse(
        {"state": cluster.state, "summary": cluster.summary, "nodes": rows, "served": served}
    )
