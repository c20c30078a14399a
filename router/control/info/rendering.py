"""Renders INFO sections, for a client or for a worker's cache (router/worker/polls/info)."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from typing import Final

from actors.ipc.messages import SectionsRequest
from router.common.info import WORKER_COUNTERS, Fields, Sections, section_text
from router.control.components import Components, inject
from router.control.info import (
    activity,
    health,
    keys,
    memory,
    persistence,
    processes,
    search,
    server,
)
from router.control.info.figures import Figures, collect
from router.control.stats.samples import Freshness
from router.control.stats.stats import total
from router.control.supervisor.child import Child

RENDERINGS_MAX: Final = 64


Section = Callable[..., Fields | str]
"""A function that returns an INFO section's fields, or preformatted lines for a long section."""

SECTIONS: Final[dict[str, Section]] = {
    "server": server.server,
    "clients": server.clients,
    "memory": memory.memory,
    "persistence": persistence.persistence,
    "stats": activity.general,
    "replication": server.replication_state,
    "cpu": processes.cpu,
    "modules": server.modules,
    "commandstats": activity.commandstats,
    "errorstats": activity.errorstats,
    "latencystats": activity.latencystats,
    "cluster": server.cluster,
    "keyspace": keys.keyspace,
    "shards": processes.shards,
    "workers": processes.workers,
    "router": processes.router,
    "slots": keys.slots,
    "search": search.search,
    "debug": activity.debug,
    "batching": activity.batching,
    "crosskeys": keys.crosskeys,
    "shardlatency": activity.shardlatency,
    "commandlatency": activity.commandlatency,
    "slotstats": keys.slotstats,
    "topkeys": keys.topkeys,
    "slowlog": activity.slowlog,
    "health": health.health,
}


def render_sections(figures: Figures, chosen: set[str], components: Components) -> dict[str, bytes]:
    """Return {name: text} for the INFO sections in `chosen`, in the order that INFO lists them."""
    return {
        name: section_text(name, inject(section, components, figures=figures))
        for name, section in SECTIONS.items()
        if name in chosen
    }


class InfoSections:
    """Renders INFO sections for the workers, which cache them.

    The workers' caches tend to expire together, so requests for the same sections share one result
    if it is recent enough.
    """

    def __init__(self, components: Components) -> None:
        self._components = components
        self._latest: dict[tuple[str, ...], tuple[int, asyncio.Task[Sections]]] = {}

    async def __call__(self, worker: Child, request: SectionsRequest) -> Sections:
        names = tuple(request["sections"])
        needed = Freshness(request["since"], request["shards_since"], request["own_since"], worker)
        since = max(needed.since, needed.shards_since, needed.own_since)
        begun_at, rendering = self._latest.get(names, (0, None))
        if rendering is not None and begun_at >= since:
            sections = await asyncio.shield(rendering)
            if sections["collected_at"] >= since:
                return sections
        if len(self._latest) >= RENDERINGS_MAX:
            self._latest.clear()
        rendering = asyncio.ensure_future(self._render(set(names), needed))
        self._latest[names] = time.monotonic_ns(), rendering
        return await asyncio.shield(rendering)

    async def _render(self, chosen: set[str], needed: Freshness) -> Sections:
        stats, replication = self._components.stats, self._components.replication
        figures = await collect(stats, replication, chosen, needed, drain=False)
        return Sections(
            texts=render_sections(figures, chosen, self._components),
            collected_at=needed.oldest,
            workers={
                index: {
                    "errors": sum(one["errors"].values()),
                    "info_calls": one["commands"].get("info", [0])[0],
                    **{name: one[name] for name in WORKER_COUNTERS.values()},
                }
                for index, one in enumerate(figures.worker_answers)
                if one is not None
            },
            changes=total(figures.shards, "changes"),
            aof_bytes=total([one.get("log") for one in figures.shards if one], "file_size"),
        )
