"""Implements built-in equivalents of Redis's modules, such as JSON and search, one folder each.

Every server process imports each folder's `commands.py`, so that file must import third-party
libraries lazily.
"""

from types import ModuleType

from shards.modules.bloom import commands as bloom
from shards.modules.cms import commands as cms
from shards.modules.cuckoo import commands as cuckoo
from shards.modules.json import commands as json
from shards.modules.json import query_commands as json_queries
from shards.modules.json import update_commands as json_updates
from shards.modules.search import admin_commands as search_admin
from shards.modules.search import aggregate_commands as search_aggregate
from shards.modules.search import commands as search
from shards.modules.search import inspect_commands as search_inspect
from shards.modules.suggestions import commands as suggestions
from shards.modules.tdigest import commands as tdigest
from shards.modules.timeseries import commands as timeseries
from shards.modules.timeseries import query_commands as timeseries_queries
from shards.modules.timeseries import rule_commands as timeseries_rules
from shards.modules.topk import commands as topk
from shards.modules.vectorset import commands as vectorset

FAMILIES: tuple[ModuleType, ...] = (
    bloom,
    cuckoo,
    cms,
    topk,
    tdigest,
    suggestions,
    json,
    json_queries,
    json_updates,
    search,
    search_admin,
    search_aggregate,
    search_inspect,
    timeseries,
    timeseries_queries,
    timeseries_rules,
    vectorset,
)
