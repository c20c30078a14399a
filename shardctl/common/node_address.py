"""Connects to one particular node of a cluster, and verifies that it reached that node.

The hostname that the user gave may resolve to a different node on every connection, so nodes are
identified by their node IDs.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from shardctl.common.client import CLIENT_ERRORS, Client, ProtocolError, Target
from shardctl.common.nodes import ClusterStatus, Node, take_cluster


def connect_to_node(node: Node, cluster: ClusterStatus, seed: Target) -> Client:
    """Connect to the cluster node `node`, trying its addresses until one answers with its ID.

    `seed` is the server from which `cluster` was fetched. Its credentials and TLS options are
    reused. If every address fails, raise the first error: OSError, ProtocolError or ServerError.
    """
    errors = []
    for address in dict.fromkeys(_addresses(node, cluster, seed)):
        client = None
        try:
            client = Client(replace(address, node_id=node.id), exact=True)
            require_identity(client)
            return client
        except CLIENT_ERRORS as error:
            errors.append(error)
            if client is not None:
                client.close()
    raise errors[0]


def require_identity(client: Client) -> None:
    """Raise ProtocolError if `client.target.node_id` is set and the server has another node ID."""
    if expected := client.target.node_id:
        found = next((node.id for node in take_cluster(client).nodes if node.myself), "none")
        if found != expected:
            raise ProtocolError(f"expected cluster node {expected}, but reached {found}")


def _addresses(node: Node, cluster: ClusterStatus, seed: Target) -> Iterator[Target]:
    if node.myself and (seed.path or len(cluster.nodes) == 1):
        yield seed
    base = replace(seed, host=node.host or seed.host, port=node.port, path="")
    sharers = sum((one.hostname, one.port) == (node.hostname, node.port) for one in cluster.nodes)
    if seed.tls and node.hostname and sharers == 1:
        yield replace(base, host=node.hostname)
    if seed.tls:  # certificates rarely list node addresses
        yield replace(base, tls_name=seed.host)
    yield base
    if node.myself:  # the node may be reachable only through a tunnel or NAT
        yield seed
