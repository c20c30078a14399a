"""Registers JSON documents as a data type."""

from shards.types.kinds cimport EntryType

cdef EntryType TYPE_JSON
