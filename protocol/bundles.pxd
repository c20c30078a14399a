"""A *bundle*: the one-phase requests of a round, which commit as one transaction.

With the AOF or replication, a cross-shard write must stay hidden until every shard has logged its
part. A bundle pays for that once, for all its *members*
(docs/internals/decisions/commit-by-the-round.md).
Each participant gets two runs (envelope.pxd), which have a TransactionHeader and no commands:

    BUNDLE_COMMIT   Its bytes are a BundleHeader, and then a run for each member that has keys on
                    the shard. Those are answered separately, and the bundle itself after them.
    BUNDLE_RELEASE  Its bytes are empty, or a SHARDIS.RELEASE with the parts that dead shards owe.

A member's run has no TransactionHeader. Its `order` is its index in the bundle. Its last `bulk`
bytes follow its commands, and have a SharedCommand for each one that replicas must get whole.
"""

from libc.stdint cimport uint16_t, uint32_t, uint64_t

from protocol.envelope cimport (
    RUN_AT_ONCE, RUN_INTERNAL, RUN_RELEASE, RUN_TRANSACTION, RunHeader, run_head, run_size,
)

cdef extern from *:
    # Set in the transaction number of a bundle's record. The AOF omits it.
    const uint64_t BUNDLE_BIT "(UINT64_C(1) << 63)"

cdef enum:
    BUNDLE_COMMIT = RUN_INTERNAL | RUN_TRANSACTION | RUN_AT_ONCE
    BUNDLE_RELEASE = RUN_INTERNAL | RUN_TRANSACTION | RUN_RELEASE

cdef packed struct BundleHeader:
    uint32_t time_offset        # from the position of its round to the one whose time it has
    uint16_t chain              # the shard count if it is chained, else 0

cdef packed struct SharedCommand:   # followed by a Share and its key indexes (marks.pxd)
    uint32_t index              # among the commands of its run
    uint32_t rank               # orders it within its request, alike on all shards


cdef inline bint is_bundle(const RunHeader *run) noexcept nogil:
    """Whether a run is either step of a bundle."""
    return run.commands == 0 and run.flags & BUNDLE_RELEASE == BUNDLE_RELEASE


cdef inline const BundleHeader *bundle_header(const RunHeader *run) noexcept nogil:
    return <const BundleHeader *>(<const char *>run + run_head(run))


cdef inline const RunHeader *first_member(const RunHeader *run) noexcept nogil:
    return <const RunHeader *>(bundle_header(run) + 1)


cdef inline const RunHeader *run_after(const RunHeader *run) noexcept nogil:
    """For a member, the next one. For a bundle, the end of its members."""
    return <const RunHeader *>(<const char *>run + run_size(run))
