"""Preserves cached Lua scripts across an upgrade or a resize. No data file holds them."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import msgpack

from actors.ipc.messages import CacheScripts, ExportScripts
from router.common.log import logger
from router.control.supervisor.child import Child
from router.control.supervisor.supervisor import Supervisor

SCRIPT_BYTES_MAX: Final = 48 << 20
"""The limit on the total size of the scripts, so that they fit in one control message."""
SCRIPT_OVERHEAD_BYTES: Final = 8
ASK_SECONDS_MAX: Final = 30.0
EXPORT: Final[ExportScripts] = {"op": "cached-scripts", "bytes": SCRIPT_BYTES_MAX}


async def collect_scripts(supervisor: Supervisor) -> bytes:
    """Return the cached Lua scripts of all shards, encoded for `restore_scripts`."""
    evictable: dict[bytes, bool] = {}
    for answer in await supervisor.ask(supervisor.shards, EXPORT, ASK_SECONDS_MAX):
        for text, is_evictable in answer or ():
            evictable[text] = is_evictable and evictable.get(text, True)
    kept, room = [], SCRIPT_BYTES_MAX
    for text in sorted(evictable, key=evictable.__getitem__):
        room -= len(text) + SCRIPT_OVERHEAD_BYTES
        if room < 0:
            break
        kept.append((text, evictable[text]))
    return bytes(msgpack.packb(kept))


async def restore_scripts(
    supervisor: Supervisor, encoded: bytes, shards: Sequence[Child] = ()
) -> None:
    """Cache the scripts on `shards`, or on all shards."""
    if encoded and (scripts := msgpack.unpackb(encoded)):
        message: CacheScripts = {"op": "cache-scripts", "scripts": scripts}
        if not all(await supervisor.ask(shards or supervisor.shards, message, ASK_SECONDS_MAX)):
            logger.warning("Some cached scripts were not restored; clients will get NOSCRIPT")


async def pass_on_scripts(supervisor: Supervisor, shard: Child) -> None:
    """Copy the cached scripts of `shard`, which is about to be removed, to shard 0.

    EVAL caches a script only on the shard that ran it, and other shards fetch it from there.
    """
    (scripts,) = await supervisor.ask([shard], EXPORT, ASK_SECONDS_MAX)
    if scripts:
        message: CacheScripts = {"op": "cache-scripts", "scripts": scripts}
        await supervisor.ask(supervisor.shards[:1], message, ASK_SECONDS_MAX)
