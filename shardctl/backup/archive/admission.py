"""Decides which servers may be backed up to a destination (a backup directory or S3 prefix).

If two datasets shared a destination, expiring the old backups of one would delete the other's.
"""

from __future__ import annotations

import os
import socket
import threading
from typing import Final

import xxhash

from replication.election.identity import Identity
from shardctl.backup.archive.catalog import Catalog
from shardctl.backup.archive.link import REFUSALS
from shardctl.backup.archive.objects import GROUP, Branch
from shardctl.backup.archive.reader import Archive
from shardctl.backup.archive.stores import ArchiveError, Store, StoreError
from shardctl.common.client import Client, ServerError, Target, config_of
from shardctl.common.status import parse_info

WATCH_SECONDS: Final = 5.0
"""How long the old primary's backup must stop growing before a promoted replica may take over."""
OVERLAP_SECONDS_MAX: Final = 60
"""How long a deposed primary may keep running after the promotion."""


def group_object(group: str) -> str:
    return GROUP + xxhash.xxh3_64_hexdigest(os.fsencode(group))


def default_group(client: Client, target: Target) -> str:
    """Return the name that identifies the server in its backup, if --group is not given.

    A server in a Sentinel group gets a name like "GROUP at SENTINEL-ADDRESSES". Any other server is
    named by its address.
    """
    try:
        settings = config_of(client, "sentinel-group", "sentinel-addresses")
    except ServerError as error:
        if not str(error).startswith(REFUSALS):
            raise
        settings = {}
    if settings.get("sentinel-group"):
        return f"{settings['sentinel-group']} at {settings['sentinel-addresses']}"
    is_local = target.path or target.host in ("127.0.0.1", "::1", "localhost")
    return f"{socket.gethostname()}:{target.path or target.port}" if is_local else str(target)


def group_alias(info: dict[str, str]) -> str:
    """Return a second name for the server's Sentinel group, or "" if the group has no ID.

    This name outlasts the replacement of members, while `default_group` outlasts a restore.
    """
    identity = Identity.parse(info)
    return f"group ID {identity.group}" if identity and identity.group else ""


def has_same_sentinels(store: Store, groups: set[str], group: str) -> bool:
    """Return whether one of `groups` has the name and most of the sentinels of `group`.

    `group` comes from `default_group`. This recognizes a backup that records no group ID, after
    sentinel-addresses has been reordered or a member replaced.
    """
    name, _, addresses = group.rpartition(" at ")
    ours = set(addresses.lower().split())
    for one in groups if name else ():
        their_name, _, addresses = _name_in(store, one).rpartition(" at ")
        theirs = set(addresses.lower().split())
        if their_name == name and 2 * len(ours & theirs) > max(len(ours), len(theirs)):
            return True
    return False


def _name_in(store: Store, group_object: str) -> str:
    return b"".join(store.read(group_object)).decode(errors="replace")


def shares_history(client: Client, info: dict[str, str], catalog: Catalog) -> bool:
    """Return whether the server is the primary that `catalog` backs up, or one of its replicas.

    `info` is the server's INFO replication.
    """
    is_live = info["role"] == "master" or _has_replicated(client)
    return is_live and catalog.knows(info["master_replid"])


def was_promoted(client: Client, info: dict[str, str], catalog: Catalog) -> bool:
    return _has_replicated(client) and catalog.knows(info["master_replid2"])


def _has_replicated(client: Client) -> bool:
    """Return whether the server has received replication data from a primary.

    Replication IDs alone prove nothing: a server also inherits them from copied data files.
    """
    return parse_info(client.call("INFO", "stats")).get("total_net_repl_input_bytes", "0") != "0"


def has_outlived(store: Store, branch: Branch, stopping: threading.Event) -> bool:
    """Return whether the old primary kept running after one of its replicas was promoted.

    If so, the promoted server is a separate copy of the data, not a successor. `branch` describes
    the promotion. To find out, this watches the old primary's backup in `store` for WATCH_SECONDS.
    """
    try:
        before = Archive(store).catalog.tip(branch.parent)
        if stopping.wait(WATCH_SECONDS):
            raise ConnectionError("the follower is stopping")
        archive = Archive(store)
    except StoreError:
        raise
    except ArchiveError:  # the store has no restorable backup yet
        return False
    if (tip := archive.catalog.tip(branch.parent)) is None:
        return False
    diverged = archive.first_mark_from(branch.offset + 1, tip)
    # Either its backup is still growing, or it went on for too long after the promotion.
    return tip != before or tip.second - diverged.second > OVERLAP_SECONDS_MAX


def refusal(store: Store, groups: set[str], reason: str = "") -> ArchiveError:
    other = _name_in(store, min(groups))
    return ArchiveError(
        f"{store} holds the backup of another group{reason}. Choose another destination, "
        f"or pass --group '{other}' if this server has replaced that one"
    )
