"""Handles the cluster commands that a process can answer from its own copy of the topology.

By default, each shard is a cluster node with its own port. The server's main port is not a node: it
serves all keys, so READONLY and ASKING have no effect there. It still answers CLUSTER commands as
if it were the first node, so that cluster clients can discover the nodes through it.

With `cluster-member server`, the whole server is one node. READONLY and ASKING then work on the
main port as they do in Redis.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from protocol.commands import F, Place, command
from protocol.errors import CLUSTER_DISABLED, CommandError, quoted, unknown_subcommand
from protocol.slots import key_slot

if TYPE_CHECKING:
    from protocol.reply import Reply
    from sessions.cluster.cluster import Cluster
    from sessions.core.session import Session

CLUSTER: Final[dict[str, Any]] = {"group": "cluster", "place": Place.SESSION}
CHANGING: Final[dict[str, Any]] = {"tips": ("nondeterministic_output",)}
CONNECTION: Final[dict[str, Any]] = {**CLUSTER, "acl": ("connection",)}

HELP = (
    b"CLUSTER <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    b"ADDSLOTS <slot> [<slot> ...]",
    b"    Assign unassigned slots to this node.",
    b"ADDSLOTSRANGE <first> <last> [<first> <last> ...]",
    b"    Assign ranges of unassigned slots to this node.",
    b"BUMPEPOCH",
    b"    Give this node the highest config epoch, if it needs one.",
    b"COUNT-FAILURE-REPORTS <node-id>",
    b"    Show the number of failure reports for a node.",
    b"COUNTKEYSINSLOT <slot>",
    b"    Count the keys in a slot.",
    b"DELSLOTS <slot> [<slot> ...]",
    b"    Mark slots as unassigned on this node.",
    b"DELSLOTSRANGE <first> <last> [<first> <last> ...]",
    b"    Mark slot ranges as unassigned on this node.",
    b"FAILOVER [FORCE|TAKEOVER]",
    b"    Promote this replica: FORCE without its master's help, TAKEOVER without an election.",
    b"FLUSHSLOTS",
    b"    Mark all of this node's slots as unassigned. The node must be empty.",
    b"FORGET <node-id>",
    b"    Remove a node from the cluster.",
    b"GETKEYSINSLOT <slot> <count>",
    b"    List up to <count> keys in a slot.",
    b"INFO",
    b"    Show the state of the cluster.",
    b"KEYSLOT <key>",
    b"    Show the slot that a key belongs to.",
    b"LINKS",
    b"    Show the links between this node and the others.",
    b"MEET <ip> <port> [<bus-port>]",
    b"    Join another server's cluster. Requires 'cluster-member server'.",
    b"MYID",
    b"    Show this node's ID.",
    b"MYSHARDID",
    b"    Show this node's shard ID.",
    b"NODES",
    b"    List all nodes, one per line:",
    b"    <id> <ip:port@bus-port[,hostname]> <flags> <master> <ping> <pong> <epoch> <link> <slot>",
    b"REPLICAS <node-id>",
    b"    Show the replicas of a node.",
    b"REPLICATE <node-id>",
    b"    Make this node a replica of another.",
    b"RESET [HARD|SOFT]",
    b"    Forget all nodes and slots. HARD also resets the node ID and the epochs.",
    b"SAVECONFIG",
    b"    Write the cluster config file.",
    b"SET-CONFIG-EPOCH <epoch>",
    b"    Set the config epoch of a new node.",
    b"SETSLOT <slot> (IMPORTING|MIGRATING) <node-id>",
    b"    Start importing a slot from a node, or migrating it to a node.",
    b"SETSLOT <slot> STABLE",
    b"    Clear a slot's importing or migrating state.",
    b"SHARDS",
    b"    Show the slots of each shard, and its nodes.",
    b"SLOT-STATS SLOTSRANGE <first> <last>",
    b"    Show the key count of each slot in a range.",
    b"SLOT-STATS ORDERBY key-count [LIMIT <count>] [ASC|DESC]",
    b"    List slots ordered by key count.",
    b"SLOTS",
    b"    List slot ranges with the address, port and ID of their nodes.",
    b"HELP",
    b"    Print this help.",
)


def cluster_of(session: Session) -> Cluster:
    """Return the session's Cluster. Raises CommandError if cluster mode is off."""
    if session.cluster is None:
        raise CommandError(CLUSTER_DISABLED)
    return session.cluster


def node_of(cluster: Cluster, name: bytes) -> int:
    """Return the index of the node whose ID is `name`. Raises CommandError if there is none."""
    if name not in cluster.by_id:
        raise CommandError(b"ERR Unknown node %s" % quoted(name))
    return cluster.by_id[name]


@command("CLUSTER", arity=-2, **CLUSTER)
def cluster_(session: Session, args: list[bytes], reply: Reply) -> None:
    """Reject an unknown CLUSTER subcommand."""
    raise unknown_subcommand(args)


@command("CLUSTER|MYID", arity=2, flags=F.STALE, **CLUSTER)
def myid(session: Session, args: list[bytes], reply: Reply) -> None:
    """Show the id of this node. O(1)."""
    cluster = cluster_of(session)
    reply.bulk(cluster.nodes[cluster.myself].id.encode())


@command(
    "CLUSTER|MYSHARDID",
    arity=2,
    flags=F.STALE,
    **CLUSTER,
    **CHANGING,
)
def myshardid(session: Session, args: list[bytes], reply: Reply) -> None:
    """Show the id of the shard that this node is part of. O(1)."""
    cluster = cluster_of(session)
    reply.bulk(cluster.nodes[cluster.myself].shard_id.encode())


@command("CLUSTER|NODES", arity=2, flags=F.STALE, **CHANGING, **CLUSTER)
def nodes(session: Session, args: list[bytes], reply: Reply) -> None:
    """Show all nodes with their addresses, states and slots. O(N) for N nodes."""
    text = cluster_of(session).describe_all(session, session.now_us // 1000)
    reply.verbatim(text, b"txt")


@command("CLUSTER|INFO", arity=2, flags=F.STALE, **CHANGING, **CLUSTER)
def info(session: Session, args: list[bytes], reply: Reply) -> None:
    """Show the state of the cluster. O(N) for N nodes."""
    reply.verbatim(cluster_of(session).info(session.now_us // 1000), b"txt")


@command("CLUSTER|SLOTS", arity=2, flags=F.LOADING | F.STALE, **CHANGING, **CLUSTER)
def slots(session: Session, args: list[bytes], reply: Reply) -> None:
    """Show each range of slots with the nodes that serve it. O(N) for N nodes."""
    cluster_of(session).write_slots(reply, session)


@command(
    "CLUSTER|SHARDS",
    arity=2,
    flags=F.LOADING | F.STALE,
    **CLUSTER,
    **CHANGING,
)
def shards(session: Session, args: list[bytes], reply: Reply) -> None:
    """List the cluster's shards, each with its slots and nodes. O(N) for N nodes."""
    cluster_of(session).write_shards(reply, session, session.now_us // 1000)


@command(
    "CLUSTER|LINKS",
    arity=2,
    flags=F.STALE,
    **CLUSTER,
    **CHANGING,
)
def links(session: Session, args: list[bytes], reply: Reply) -> None:
    """List the cluster bus links, which is always an empty list. O(1).

    All nodes are shards of one server, so they need no cluster bus.
    """
    cluster_of(session)
    reply.array(0)


@command("CLUSTER|KEYSLOT", arity=3, flags=F.STALE, **CLUSTER)
def keyslot(session: Session, args: list[bytes], reply: Reply) -> None:
    """Show the slot that a key belongs to. O(N) for N bytes of the key."""
    cluster_of(session)
    reply.integer(key_slot(args[2]))


@command(
    "CLUSTER|COUNT-FAILURE-REPORTS",
    arity=3,
    flags=F.ADMIN | F.STALE,
    **CHANGING,
    **CLUSTER,
)
def count_failure_reports(session: Session, args: list[bytes], reply: Reply) -> None:
    """Return a node's failure report count, which is always 0. O(1).

    Nodes do not report each other's failures, because the router detects them.
    """
    node_of(cluster_of(session), args[2])
    reply.integer(0)


@command(
    "CLUSTER|REPLICAS",
    arity=3,
    flags=F.ADMIN | F.STALE,
    **CLUSTER,
    **CHANGING,
)
@command("CLUSTER|SLAVES", arity=3, flags=F.ADMIN | F.STALE, **CHANGING, **CLUSTER)
def replicas(session: Session, args: list[bytes], reply: Reply) -> None:
    """List a node's replicas. O(1).

    This handler is used when each shard is a cluster node. Such nodes have no replicas, so the list
    is always empty.
    """
    node_of(cluster_of(session), args[2])
    reply.array(0)


@command(
    "CLUSTER|HELP",
    arity=2,
    flags=F.LOADING | F.STALE,
    **CLUSTER,
)
def help_(session: Session, args: list[bytes], reply: Reply) -> None:
    """List the subcommands of CLUSTER. O(1)."""
    cluster_of(session)
    reply.array(len(HELP))
    for line in HELP:
        reply.status(line)


@command("READONLY", arity=1, flags=F.FAST | F.LOADING | F.STALE, **CONNECTION)
def readonly(session: Session, args: list[bytes], reply: Reply) -> None:
    """Allow reads from a replica. O(1)."""
    cluster_of(session)
    session.reads_replica = True
    reply.ok()


@command("READWRITE", arity=1, flags=F.FAST | F.LOADING | F.STALE, **CONNECTION)
def readwrite(session: Session, args: list[bytes], reply: Reply) -> None:
    """Cancel READONLY. O(1)."""
    cluster_of(session)
    session.reads_replica = False
    reply.ok()


@command("ASKING", arity=1, flags=F.FAST, **CONNECTION)
def asking(session: Session, args: list[bytes], reply: Reply) -> None:
    """Let the next command use a slot that this node is importing. O(1)."""
    cluster_of(session)
    session.ask()
    reply.ok()
