"""FT.INFO: each shard describes its part of an index, and the parts are merged into one reply."""

from __future__ import annotations

import marshal
from collections import Counter
from typing import TYPE_CHECKING, Any, Final

from protocol.reply import Reply
from shards.modules.search.index.access import find_index, visible_documents
from shards.modules.search.index.acl import readable_keys, require_some_keys
from shards.modules.search.schema.definition import DEFAULT_LANGUAGE, Definition, Field
from shards.modules.search.schema.parser import (
    FIELD_FLAGS,
    INDEX_FLAGS,
    create_command,
    parse_create,
)

if TYPE_CHECKING:
    from shards.lane.context import Context

UNKNOWN_INDEX: Final = b"Unknown index name"
BUILD_SECONDS: Final = 0.002
"""FT.INFO first works on an index's build for up to this long, enough to finish a small index."""
MEGABYTE: Final = 1 << 20
NOT_AVAILABLE: Final = b"N/A"
GC_STATS: Final = (
    *("bytes_collected", "total_ms_run", "total_cycles", "average_cycle_time_ms"),
    *("last_run_time_ms", "gc_numeric_trees_missed", "gc_blocks_denied"),
)


def describe(ctx: Context, name: bytes, resp: int) -> bytes:
    """Return this shard's FT.INFO data for the index `name`, serialized for `merge`.

    `resp` is the client's RESP version. Raises CommandError.
    """
    index = find_index(ctx, name, UNKNOWN_INDEX)
    reads_all = require_some_keys(ctx, index.definition)
    ctx.search.follower.catch_up(index, BUILD_SECONDS)
    readable = readable_keys(ctx, name)
    visible = visible_documents(ctx, name, index)
    counts = Counter(
        documents=len(visible),
        ids=len(index.keys) if reads_all else len(visible),
        records=sum(map(visible.intersection_cardinality, index.present.values())),
    )
    terms = 0
    # Hide the totals from a user who may read only some keys. By creating an index with a FILTER,
    # that user could otherwise learn about the other documents.
    if reads_all:
        counts["table"] = index.table_memory() + ctx.search.shared_memory(index)
        for field in index.definition.fields:
            counts[field.type] += index.fields[field.name].memory()
            if field.type == "TEXT":
                terms += len(index.fields[field.name].vocabulary)
    failed = {
        attribute: (count if reads_all else 1, (reason, key) if readable(key) else None)
        for attribute, (count, reason, key) in index.failed.items()
        if reads_all or readable(key)
    }
    return marshal.dumps(
        {
            "resp": resp,
            "definition": create_command(index.definition),
            "counts": dict(counts),
            "terms": terms,
            "uses": index.uses,
            "progress": ctx.search.progress(index) if index.stop is None else index.stop.progress,
            "is_stopped": index.stop is not None,
            "failed": failed,
        }
    )


def merge(descriptions: list[bytes]) -> bytes:
    """Build the FT.INFO reply, with its fields in RediSearch's order.

    `descriptions` has each shard's marshalled statistics for its part of the index.
    """
    parts = [marshal.loads(description) for description in descriptions]
    reply = Reply(parts[0]["resp"])
    definition = parse_create(parts[0]["definition"])
    counts: Counter[str] = Counter()
    for part in parts:
        counts.update(part["counts"])
    inverted = sum(counts[kind] for kind in ("TAG", "NUMERIC", "GEO", "TEXT"))
    progress = sum(part["progress"] for part in parts) / len(parts)
    errors = describe_errors(parts, None)
    is_stopped = any(part["is_stopped"] for part in parts)
    status = "OOM failure" if is_stopped else "OK"
    info = {
        "index_name": definition.name,
        "index_options": [flag for flag, name in INDEX_FLAGS.items() if getattr(definition, name)],
        "index_definition": describe_definition(definition),
        "attributes": [describe_field(field, reply.resp) for field in definition.fields],
        "num_docs": counts["documents"],
        "max_doc_id": counts["ids"],
        "num_terms": max(part["terms"] for part in parts),
        "num_records": counts["records"],
        "inverted_sz_mb": inverted / MEGABYTE,
        "vector_index_sz_mb": counts["VECTOR"] / MEGABYTE,
        "total_inverted_index_blocks": 0,
        "offset_vectors_sz_mb": 0.0,
        "doc_table_size_mb": counts["table"] / MEGABYTE,
        "sortable_values_size_mb": 0.0,
        "key_table_size_mb": 0.0,
        "tag_overhead_sz_mb": 0.0,
        "text_overhead_sz_mb": 0.0,
        "total_index_memory_sz_mb": (inverted + counts["VECTOR"] + counts["table"]) / MEGABYTE,
        "geoshapes_sz_mb": 0.0,
        "records_per_doc_avg": counts["records"] / max(counts["documents"], 1),
        "bytes_per_record_avg": inverted / max(counts["records"], 1),
        "offsets_per_term_avg": 0.0,
        "offset_bits_per_record_avg": 0.0,
        "hash_indexing_failures": errors["indexing failures"],
        "total_indexing_time": 0.0,
        "indexing": int(progress < 1 and not is_stopped),
        "percent_indexed": progress,
        "number_of_uses": max(part["uses"] for part in parts),
        "cleaning": 0,
        "gc_stats": dict.fromkeys(GC_STATS, 0.0),
        "cursor_stats": dict.fromkeys(
            ("global_idle", "global_total", "index_capacity", "index_total"), 0
        ),
        **({} if definition.stopwords is None else {"stopwords_list": [*definition.stopwords]}),
        "dialect_stats": {f"dialect_{dialect}": 0 for dialect in range(1, 5)},
        "Index Errors": {**errors, "background indexing status": status},
        "field statistics": [
            {
                "identifier": field.identifier,
                "attribute": field.name,
                "Index Errors": describe_errors(parts, field.name),
            }
            for field in definition.fields
        ],
    }
    write(reply, info)
    return reply.take()


def describe_errors(parts: list[dict[str, Any]], attribute: bytes | None) -> dict[str, Any]:
    """Return the "Index Errors" section of FT.INFO for one attribute, or the whole index if None.

    `parts` holds each shard's data from `describe`. The "last" error is that of the first shard
    that has one.
    """
    failed = [part["failed"][attribute] for part in parts if attribute in part["failed"]]
    reason, key = next((last for _, last in failed if last), (NOT_AVAILABLE, NOT_AVAILABLE))
    return {
        "indexing failures": sum(count for count, _ in failed),
        "last indexing error": reason,
        "last indexing error key": key,
    }


def describe_definition(definition: Definition) -> dict[str, Any]:
    described: dict[str, Any] = {
        "key_type": "JSON" if definition.on_json else "HASH",
        "prefixes": [*definition.prefixes],
    }
    if definition.filter is not None:
        described["filter"] = definition.filter
    if definition.language != DEFAULT_LANGUAGE:
        described["default_language"] = definition.language
    if definition.language_field is not None:
        described["language_field"] = definition.language_field
    described["default_score"] = definition.score
    if definition.score_field is not None:
        described["score_field"] = definition.score_field
    return {**described, "indexes_all": "false"}


def describe_field(field: Field, resp: int) -> list[Any] | dict[Any, Any]:
    """Return a field's entry in FT.INFO.

    RESP2 appends the flags to the name-value pairs, and RESP3 has them in a list of their own.
    """
    pairs: list[Any] = ["identifier", field.identifier, "attribute", field.name, "type", field.type]
    if field.type == "TEXT":
        pairs += ["WEIGHT", field.weight]
    elif field.type == "TAG":
        pairs += ["SEPARATOR", field.separator]
    elif field.vector is not None:
        pairs += field.vector.info()
    flags = [flag for flag, name in FIELD_FLAGS.items() if getattr(field, name)]
    if field.type == "NUMERIC" and field.sortable and not field.unf:
        flags.insert(1, b"UNF")
    if resp == 2:
        return pairs + flags
    return {**dict(zip(pairs[::2], pairs[1::2], strict=True)), "flags": flags}


def write(reply: Reply, value: Any) -> None:
    if isinstance(value, dict):
        reply.map(len(value))
        for name, item in value.items():
            write(reply, name)
            write(reply, item)
    elif isinstance(value, list):
        reply.array(len(value))
        for item in value:
            write(reply, item)
    elif isinstance(value, str):
        reply.status(value.encode())
    elif isinstance(value, bytes):
        reply.bulk(value)
    elif isinstance(value, int):
        reply.integer(value)
    else:
        reply.double(value)
