"""Plans the keyless commands of a coordinator's transaction, and completes their replies.

    FanOut      One item for each target shard. Their replies are merged as the command declares.
    Local       Runs in this worker once the block has succeeded.
    SELECT      Sets the database of the items after it, and the client's once the block succeeded.
    others      Any shard can answer them, so they go with the block's messages.

A shard runs a fan-out at its position in the global order. It takes no lock, unless it has to wait
for transactions that are writing there; later writes then queue behind it.

A SCAN outside a block only asks the shards whose slots it will probably reach: its window. If that
has too few keys, it is repeated with all later slots, and the first pages are discarded.
"""

from libc.stdint cimport int16_t, int32_t, uint16_t, uint32_t

from protocol.buffer cimport Buffer
from protocol.envelope cimport CommandHeader
from protocol.scan_pages cimport Window
from router.worker.dispatch.batches cimport Batches
from sessions.buffers.queue cimport CommandQueue
from sessions.core.session cimport Session

cdef enum:                      # in place of an item's shard
    BY_KEY = -1                 # the owner of its key, or else the shard that publishes
    LOCAL = -2
    SELECTS = -3                # a valid SELECT

cdef struct Slice:
    const char *data
    size_t size

cdef struct Item:               # a command of an EXEC, or a multi-key command's key with its value
    CommandHeader header        # describes this item alone
    uint32_t offset             # in the transaction's `request`
    int16_t shard               # these two are only set by a Planner
    uint16_t database
    Item *next                  # of the same participant
    Slice reply                 # in the participant's `output`, if the transaction reads values

cdef struct Plan:
    Buffer items                # Item each; owned
    size_t bytes                # an upper bound for the commands that the shards get
    uint16_t first_database     # of the first item that a shard runs
    int32_t selected            # the client's new database; -1: it is unchanged
    bint selects                # some SELECT changes the database
    bint stops                  # the client's next command must wait for the reply
    Window window               # of a SCAN outside a block; `end` is 0 otherwise

cdef class Planner:
    cdef Batches batches
    cdef list strategies        # by command id
    cdef uint16_t *partials     # owned, by command id: the command that the shards run for it
    cdef int32_t select_id
    cdef list ranges            # (last slot, shard) of each run of slots, ascending
    cdef uint32_t scan_slots    # how many the last SCAN has passed

    cdef int update_ranges(self) except -1
    # Plan a block of valid commands. False: one of them needs the host.
    cdef bint plan_block(self, Plan *plan, Session session, const CommandHeader *headers,
                         uint32_t count, const char *raw) except -1
    # Plan a fan-out outside a block. `may_repeat`: a window of several shards may be too small.
    cdef int plan_command(self, Plan *plan, Session session, uint16_t id, const char *raw,
                          size_t length, bint may_repeat) except -1
    # Append one shard's items to its subtransaction, which begins in this database.
    cdef int add_commands(self, CommandQueue queue, const Item *item, const char *raw,
                          uint16_t database) except -1
    # Give a SCAN the largest window. False: it has that already.
    cdef bint widen(self, Plan *plan) except -1
    # The reply of a fan-out outside a block, once all its items have theirs.
    cdef bytes merge_command(self, Plan *plan, const char *raw)
    # The same for a block, whose local commands run now. Leaves one item for each command, and
    # returns the objects that own their new replies.
    cdef list complete_block(self, Plan *plan, Session session, const char *raw)


cdef inline Item *items_of(const Plan *plan) noexcept:
    return <Item *>plan.items.data


cdef inline uint32_t item_count_of(const Plan *plan) noexcept:
    return plan.items.used // sizeof(Item)
