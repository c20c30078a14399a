"""Built-in equivalents of Redis's modules, one folder each.

Every process imports a module's `commands`, which therefore imports third-party libraries lazily.
"""

from types import ModuleType

from shards.modules.bloom import commands as bloom
from shards.modules.json import commands as json
from shards.modules.json import query_commands as json_queries
from shards.modules.json import update_commands as json_updates
from shards.modules.search import admin_commands as search_admin
from shards.modules.search import aggregate_commands as search_aggregate
from shards.modules.search import commands as search

FAMILIES: tuple[ModuleType, ...] = (
    bloom,
    json,
    json_queries,
    json_updates,
    search,
    search_admin,
    search_aggregate,
)
