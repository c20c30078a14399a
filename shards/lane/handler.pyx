"""The native lane's small functions; see handler.pxd."""

from protocol.commands import DeclarationError
from shards.lane.native_only import is_native_only

from protocol.slots cimport key_slot
from shards.keyspace.keyspace cimport Key, store_hash


cdef void key_at(Shard *shard, const Arg *arg, Key *key) noexcept nogil:
    key.data = arg.data
    key.length = arg.length
    key.slot = key_slot(arg.data, arg.length)
    key.hash = store_hash(shard.store, arg.data, arg.length)
    key.database = shard.store.physical[shard.database]


cdef class NativeLane:
    def __init__(self):
        self.handlers = {}

    cdef void add(self, str name, native_handler handler):
        self.put(name, <size_t><void *>handler, False)

    def put(self, str name, size_t address, bint takes_context):
        if name in self.handlers:
            raise DeclarationError(f"{name}: it has two native handlers")
        self.handlers[name] = address, takes_context

    def handler_of(self, command):
        found = self.handlers.get(command.name)
        if found is None and is_native_only(command):
            raise DeclarationError(f"{command.name}: it has no native handler")
        if found is not None and not is_native_only(command):
            raise DeclarationError(f"{command.name}: it has both a native and a Python handler")
        return found
