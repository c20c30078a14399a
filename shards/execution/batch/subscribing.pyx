"""See subscribing.pxd."""

from libc.stdint cimport uint32_t
from libc.string cimport memcpy

from protocol.buffer cimport Buffer, buffer_append
from protocol.envelope cimport TO_PATTERN, SubscribeHeader, SubscriptionEntry
from protocol.native cimport fatal, unlikely
from shards.execution.batch.answers cimport Answers
from shards.execution.call.serving cimport Serving
from shards.execution.state.withheld cimport Withheld
from shards.lane.context cimport Context
from shards.lane.context_handler cimport add_with_context
from shards.lane.handler cimport NATIVE_DONE, Argv, NativeLane, Shard


cdef int apply_subscriptions(Withheld withheld, uint32_t link, const char *data,
                             size_t n) except -1:
    cdef SubscribeHeader header
    cdef SubscriptionEntry entry
    cdef const char *end = data + n
    cdef dict asked = {}        # the new names, if missed messages are to be replayed
    cdef bytes name
    memcpy(&header, data, sizeof(SubscribeHeader))
    data += sizeof(SubscribeHeader)
    while data < end:
        memcpy(&entry, data, sizeof(SubscriptionEntry))
        data += sizeof(SubscriptionEntry)
        if unlikely(entry.length > <size_t>(end - data) or entry.kind > TO_PATTERN):
            fatal(b"truncated subscription entry in a worker's message")
        name = data[:entry.length]
        withheld.channels.change(link, entry.kind, name, entry.clients)
        if header.since_ns and entry.clients > 0:
            (<dict>asked.setdefault(entry.kind, {}))[name] = None
        data += entry.length
    if asked:
        withheld.catch_up(link, header.number, asked, header.since_ns)
    if header.number:
        withheld.channels.know(link, header.number)
    return 0


cdef int handle_subscribe(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    cdef Serving serving = <Serving?>ctx.serving
    apply_subscriptions(serving.withheld, (<Answers?>serving.answerer).out_link,
                        argv.args[1].data, argv.args[1].length)
    buffer_append(out, b"+OK\r\n", 5)
    return NATIVE_DONE


def register(NativeLane lane not None):
    add_with_context(lane, "SHARDIS.SUBSCRIBE", handle_subscribe)
