"""Native access to documents: see keys.pyx."""

from shards.keyspace.keyspace cimport Keyspace
from shards.types.hash cimport Hash


# Whether the key is a hash with unexpired fields. It neither touches the key nor counts a hit.
cdef bint open_hash(Keyspace keyspace, bytes name, Hash *hash) except -1
