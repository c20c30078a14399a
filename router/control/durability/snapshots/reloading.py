"""DEBUG RELOAD: replaces the data in memory with the snapshot on disk."""

from __future__ import annotations

import asyncio
from functools import partial

from actors.ipc.messages import Reload
from actors.system.disk_queue import DATA_DISK
from persistence.files import layout, snapshot_set
from router.common.log import logger
from router.control.durability.errors import SaveError
from router.control.durability.snapshots.files import file_failure
from router.control.durability.snapshots.restoring import begin_restore, finish_restore
from router.control.durability.snapshots.saving import Saver
from router.control.maintenance.scheduler import Operation, Scheduler
from router.control.supervisor.supervisor import Supervisor


async def reload(
    saver: Saver,
    supervisor: Supervisor,
    scheduler: Scheduler,
    *,
    save: bool,
    flush: bool,
    replace: bool,
) -> None:
    """Run DEBUG RELOAD: load the snapshot with clients paused. Raises SaveError.

    With `save`, take a new snapshot first. With `flush`, empty the dataset before loading. With
    `replace`, loaded keys overwrite existing ones.
    """
    async with scheduler.run(Operation.RELOAD):
        try:
            if save:
                await saver.save_exclusively()
            else:
                try:
                    await saver.barrier.hold(alone=True)
                finally:
                    await saver.barrier.pause(False)
            shards = supervisor.shards
            directory, name = saver.files.saved_in if save else saver.files.place()
            slots = layout.ranges_of(supervisor.plan.slots, len(shards))
            restored = await DATA_DISK.run(begin_restore, directory, name)
            find = partial(snapshot_set.sources, directory, name, slots, restored=restored)
            sources = [await DATA_DISK.run(find, shard.index) for shard in shards]
            request = Reload(op="reload", flush=flush, replace=replace, sources=[])
            asked = []
            for shard, own in zip(shards, sources, strict=True):
                files = [[str(source.path), source.whole] for source in own]
                asked.append(saver.barrier.ask(shard, {**request, "sources": files}))
            errors = [one["error"] for one in await asyncio.gather(*asked) if one["error"]]
            if restored and not errors:
                saver.files.copy.forget()
                await DATA_DISK.run(finish_restore, directory, name)
                saver.files.saved_in = directory, name
        except (OSError, layout.LayoutError) as error:
            raise file_failure(str(error)) from None
        finally:
            saver.barrier.release()
    if errors:
        raise SaveError(errors[0])
    logger.info("DB reloaded by DEBUG RELOAD")
