"""Parked runs and transactions; see waiting.pxd."""

from persistence.migration.parcel import Parcel

cimport cython

from actors.ipc.mailbox cimport message_release


@cython.final
cdef class BulkMessage:
    def __dealloc__(self):
        if self.message.data != NULL:
            message_release(&self.message)


@cython.final
@cython.freelist(64)
cdef class ParkedRun:
    pass


@cython.final
@cython.freelist(64)
cdef class Transaction:
    """What a shard knows of a transaction whose locks it has granted."""

    @property
    def position(self):
        return self.ticket.position

    # Most transactions need neither, and a dict costs as much as a command.
    @property
    def borrowed(self):
        """Keys that other shards lend it."""
        if self.from_others is None:
            self.from_others = {}
        return self.from_others

    @property
    def lent(self):
        """Keys that it lends, as far as they are on their way."""
        if self.for_others is None:
            self.for_others = {}
        return self.for_others

    @property
    def given(self):
        """Replies of SHARDIS.GIVE for its next SHARDIS.WITH. A rollback drops them with `lent`."""
        return self.lent.setdefault(None, [])

    @property
    def staging_keys(self):
        """See persistence/migration/staging."""
        return self.lent.setdefault("staging", [])

    def delete_staging_keys(self, ctx):
        """Also after a commit, since `redis.set_repl` may have suppressed their RENAME."""
        for key in self.lent.pop("staging", ()):
            key.delete(ctx)

    def borrow(self, ctx, bytes key, bytes piece):
        """Keep a piece of another shard's key; an empty parcel stands for a key that does not exist."""
        parcel = self.borrowed.get(key)
        if parcel is None:
            parcel = self.borrowed[key] = Parcel()
        parcel.add(ctx, piece)
