"""Recognizes the monitored servers that are not members, so that no failover promotes them.

A sentinel monitors whatever replicates its primary, and whatever answers at a known address. That
can be a *foreign* server, which belongs to another group, or an *unlisted* one, which is missing
from the members' `sentinel-servers`. Only servers with `sentinel-group` report enough to tell.
"""

from __future__ import annotations

from collections.abc import Sequence

from replication.election.identity import SILENT, tag
from sentinel.core.address import Address
from sentinel.core.events import notify
from sentinel.core.model import Group, Server
from sentinel.core.state import State


def review(state: State, group: Group) -> None:
    """Learn the group's ID from the servers that query this sentinel, and mark foreign servers."""
    own = tag(group.name, state.id)
    identities = {one: one.identity for one in group.servers if one.identity}
    if ids := {one.group for one in identities.values() if one.group and own in one.sentinels}:
        state.group_ids[group.name] = ids
    known = state.group_ids.get(group.name)
    for server in group.servers:
        theirs = server.identity.group if server.identity else ""
        is_foreign = bool(known and theirs and theirs not in known)
        if is_foreign and not server.is_foreign:
            notify(state, group, "+foreign", server)
        server.is_foreign = is_foreign


def may_gossip(state: State, group: Group, server: Server) -> bool:
    """Return whether hello messages may pass through `server`.

    Through a foreign one, they would merge the sentinels of two groups with the same name.
    """
    is_identified = server.reported_at >= server.link.dialed_at
    return not server.is_foreign and (is_identified or group.name not in state.group_ids)


def may_adopt(state: State, group: Group, primary: Address) -> bool:
    """Return whether another sentinel's hello may make `primary` the group's primary.

    That sentinel may monitor another group by mistake. So while a member is up, the address must
    be that of a known server, or of one that a member replicates.
    """
    servers = [one for one in group.servers if not one.is_foreign]
    members = [one for one in servers if one.identity and not one.is_down]
    links = (one.replication for one in members if one.role == "slave")
    known = [one.address for one in servers]
    upstreams = (state.address(*link.upstream) for link in links if link.link_up)
    return not members or any(map(primary.matches, (*known, *upstreams)))


def is_unlisted(group: Group, server: Server) -> bool:
    """Return whether the members' reports prove that `server` is not one of them."""
    identities = [one.identity for one in group.servers if one.identity and not one.is_foreign]
    has_whole_list = any(one.servers and SILENT not in one.servers for one in identities)
    return has_whole_list and not any(one.lists(server.endpoint.run_id) for one in identities)


def may_vote(server: Server, answering: Sequence[Server]) -> bool:
    """Return whether the ballot of `server` counts, which takes another server that lists it.

    A server that the operator has chosen needs to list only itself.
    """
    run_id = server.endpoint.run_id
    witnesses = [one for one in answering if one.endpoint.run_id != run_id]
    if not witnesses or (server.ballot and server.ballot.is_chosen):
        witnesses.append(server)
    return any(one.identity and one.identity.lists(run_id) for one in witnesses)
