"""The hooks of vector sets, with Redis's RDB layout (docs/internals/formats.md)."""

from shards.types.kinds cimport EntryType

cdef EntryType TYPE_VECTOR_SET
