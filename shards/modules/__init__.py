"""Built-in equivalents of Redis's modules, one folder each.

Every process imports a module's `commands`, which therefore imports third-party libraries lazily.
"""

from types import ModuleType

from shards.modules.bloom import commands as bloom
from shards.modules.json import commands as json
from shards.modules.search import admin_commands as search_admin
from shards.modules.search import commands as search

FAMILIES: tuple[ModuleType, ...] = (
    bloom,
    json,
    search,
    search_admin,
)
