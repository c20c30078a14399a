"""Lists the data types, with metadata that any process can use without importing their code."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final


@dataclass(frozen=True, slots=True)
class DataTypeInfo:
    """A data type's metadata, without its code.

    The callbacks (hooks) that implement a type are declared in shards/types/datatype.pxd.
    """

    number: int
    """The in-memory type tag, which is never persisted. Below 16."""
    name: str
    """The type's name in TYPE and SCAN.

    A module type's name has nine characters, and also identifies the type in RDB data.
    """
    category: str
    """The ACL category of its commands."""
    implementation: str
    """The extension module that registers the hooks. It is imported on first use."""
    versions: tuple[int, ...] = ()
    """A module type's RDB encoding versions. All are read, and the first is written."""
    length_command: str = ""
    """The command that returns a value's length, for shardctl."""


DATA_TYPES: Final = (
    DataTypeInfo(0, "string", "string", "shards.type_hooks.string", length_command="STRLEN"),
    DataTypeInfo(1, "list", "list", "shards.type_hooks.list", length_command="LLEN"),
    DataTypeInfo(2, "set", "set", "shards.type_hooks.set", length_command="SCARD"),
    DataTypeInfo(3, "zset", "sortedset", "shards.type_hooks.zset", length_command="ZCARD"),
    DataTypeInfo(4, "hash", "hash", "shards.type_hooks.hash", length_command="HLEN"),
    DataTypeInfo(6, "stream", "stream", "shards.type_hooks.stream", length_command="XLEN"),
    DataTypeInfo(
        7,
        "vectorset",
        "vectorset",
        "shards.modules.vectorset.datatype",
        versions=(0,),
        length_command="VCARD",
    ),
    DataTypeInfo(8, "ReJSON-RL", "json", "shards.modules.json.datatype", versions=(3, 4)),
    DataTypeInfo(
        9,
        "MBbloom--",
        "bloom",
        "shards.modules.bloom.datatype",
        versions=(4,),
        length_command="BF.CARD",
    ),
    DataTypeInfo(10, "MBbloomCF", "cuckoo", "shards.modules.cuckoo.native", versions=(4,)),
    DataTypeInfo(11, "CMSk-TYPE", "cms", "shards.modules.cms.native", versions=(0,)),
    DataTypeInfo(12, "TopK-TYPE", "topk", "shards.modules.topk.native", versions=(0,)),
    DataTypeInfo(
        13,
        "trietype0",
        "search",
        "shards.modules.suggestions.native",
        versions=(1, 2),
        length_command="FT.SUGLEN",
    ),
    DataTypeInfo(
        14, "TSDB-TYPE", "timeseries", "shards.modules.timeseries.datatype", versions=(8, 7, 9)
    ),
    DataTypeInfo(15, "TDIS-TYPE", "tdigest", "shards.modules.tdigest.native", versions=(0,)),
)

BY_NAME: Final = {info.name: info for info in DATA_TYPES}
MODULE_TYPES: Final = tuple(info for info in DATA_TYPES if info.versions)
