"""Chooses the key groups at startup: the rules that give keys an implied hash tag by prefix.

The chosen rules may differ from those that the data on disk was written with. That loses no data.
Each AOF or snapshot manifest records its rules, and on a mismatch the shards redistribute the keys.
"""

from __future__ import annotations

import contextlib
from functools import partial
from pathlib import Path

from persistence.aof import log_layout, manifest
from persistence.files import group_file, layout, slot_files
from protocol.settings.key_groups import BUILT_IN, NO_GROUPS, KeyGroups
from protocol.slots import use_groups
from router.common.log import logger
from router.config import Config
from router.config.key_groups import DIRECTIVE, configured_groups
from router.control.durability.aof.location import AofLocation


def choose_key_groups(config: Config, place: AofLocation) -> None:
    """Choose and activate the rules that give keys an implied hash tag. Call before any fork.

    The `key-group` directive comes first, then the rules stored with the data, then the built-in
    ones. In cluster mode, the default is no rules. Raises LayoutError, OSError.
    """
    directory = Path(config["dir"])
    log_layout.settle(place.path)  # finish an interrupted conversion before reading any manifest
    stored = group_file.read_groups(directory)
    if stored is None:
        stored = _groups_of_data(config, place)
    groups = configured_groups(config.requested(DIRECTIVE))
    if groups is None:
        groups = _default_groups(config, stored)
    use_groups(groups)
    config.derive(DIRECTIVE, str(groups))
    if stored is not None and groups != stored:
        logger.warning("Key groups changed from '%s' to '%s'", stored, groups)
    elif groups and groups != BUILT_IN:
        logger.info("Key groups, which keep related keys on one shard: %s", groups)
    # Without an AOF, write nothing to a new directory until its first snapshot.
    try:
        if stored is not None and groups != stored:
            group_file.write_groups(directory, groups)
        elif config["appendonly"]:
            group_file.remember_groups(directory)
    except OSError as error:
        logger.warning("Cannot store the key groups in %s: %s", directory, error.strerror)


def _default_groups(config: Config, stored: KeyGroups | None) -> KeyGroups:
    if not config["cluster-enabled"]:
        return BUILT_IN if stored is None else stored
    if stored is not None and not set(stored.rules) <= set(BUILT_IN.rules):
        raise layout.LayoutError(
            f"it uses the key groups '{stored}', which cluster mode does not support. Start with "
            "'key-group none' to convert the data"
        )
    return NO_GROUPS


def _groups_of_data(config: Config, place: AofLocation) -> KeyGroups | None:
    """Return the `key-group` rules that the AOF or snapshot was written with, or None if unknown.

    If both exist, the one that is loaded at startup takes priority.
    """
    sources = (_from_aof, _from_snapshot) if place.is_loaded else (_from_snapshot, _from_aof)
    for source in sources:
        if (groups := source(config, place)) is not None:
            return groups
    return None


def _from_aof(config: Config, place: AofLocation) -> KeyGroups | None:
    if not place.has_aof:
        return None
    # Damaged files are reported by the code that loads them.
    with contextlib.suppress(OSError, layout.LayoutError, manifest.ManifestError):
        if slot_files.read_began(place.path):
            return slot_files.read_resized_groups(place.path)
        folder = config["appenddirname"]
        read = partial(manifest.read, name=config["appendfilename"])
        count = log_layout.shards_of_logs(place.path, folder, 0, read)
        return log_layout.groups_of_logs(place.path, folder, count, read)
    return NO_GROUPS


def _from_snapshot(config: Config, place: AofLocation) -> KeyGroups | None:
    """Return the `key-group` rules in the snapshot's manifest, or None if there is no manifest."""
    with contextlib.suppress(OSError, layout.LayoutError):
        snapshot = layout.read_manifest(Path(config["dir"]))
        # A plain RDB file has no manifest, and can be loaded with any rules.
        return None if snapshot is None else snapshot.groups
    return NO_GROUPS
