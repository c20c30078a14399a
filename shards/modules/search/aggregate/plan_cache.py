"""Caches parsed FT.AGGREGATE pipelines. Queries share them, so callers must not modify them.

A cached pipeline does not depend on the index, query string, user or parameter values.
"""

from __future__ import annotations

from functools import lru_cache

from shards.modules.search.aggregate.hybrid_plan import HybridPlan
from shards.modules.search.aggregate.plan import Plan
from shards.modules.search.index.settings import SEARCH

PLANS_MAX = 64
PLAN_BYTES_MAX = 1024


def parse_plan(args: list[bytes]) -> Plan:
    """Parse an FT.AGGREGATE or FT.HYBRID command into a plan. Raises CommandError."""
    if args[0].upper() == b"FT.HYBRID":
        return HybridPlan(args)
    words = args[3:]
    if len(words) + sum(map(len, words)) > PLAN_BYTES_MAX or b"PARAMS" in b" ".join(words).upper():
        return Plan(args)
    plan = Plan.__new__(Plan)
    plan.__dict__ = _pipeline(SEARCH.version, *words).__dict__.copy()
    plan.args, plan.query = args, args[2]
    return plan


@lru_cache(PLANS_MAX)
def _pipeline(settings_version: int, *words: bytes) -> Plan:
    return Plan([Plan.COMMAND, b"", b"", *words])
