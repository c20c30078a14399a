"""PUBLISH and SPUBLISH without a Python object but for the channel's name."""

from protocol.buffer cimport Buffer
from protocol.envelope cimport TO_CHANNEL, TO_SHARD_CHANNEL
from protocol.reply cimport reply_integer
from shards.lane.channels cimport Channels
from shards.lane.effects cimport log_published
from shards.lane.handler cimport NATIVE_DONE, Arg, Argv, NativeLane, Shard


cdef int publish(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef const Arg *args = argv.args
    reply_integer(out, (<Channels>shard.channels).publish(
        TO_CHANNEL, args[1].data, args[1].length, args[2].data, args[2].length))
    log_published(shard.store)
    return NATIVE_DONE


cdef int spublish(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef const Arg *args = argv.args
    reply_integer(out, (<Channels>shard.channels).publish(
        TO_SHARD_CHANNEL, args[1].data, args[1].length, args[2].data, args[2].length))
    log_published(shard.store)
    return NATIVE_DONE


def register(NativeLane lane not None):
    lane.add("PUBLISH", publish)
    lane.add("SPUBLISH", spublish)
