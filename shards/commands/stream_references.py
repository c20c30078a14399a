"""Stream trimming with the DELREF and ACKED policies, which take consumer groups into account.

DELREF also removes each trimmed entry from the groups' pending lists. ACKED trims only the entries
that every group has read and acknowledged.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from shards.views.stream import HIGHEST, LOWEST, StreamView

if TYPE_CHECKING:
    from shards.views.stream import StreamId


class References:
    """Applies the DELREF or ACKED option when a command deletes a stream's entries.

    DELREF also removes an entry from the consumer groups' pending lists. ACKED deletes it only if
    every group has read and acknowledged it. Use an instance for one command only.
    """

    def __init__(self, view: StreamView, policy: bytes) -> None:
        groups = view.groups()
        self.view = view
        self.policy = policy
        self.groups = [name for name, _, pending, *_ in groups if pending]
        self.last_deletable = HIGHEST
        if policy == b"ACKED" and groups:
            self.last_deletable = min(group[3] for group in groups)

    def release(self, id: StreamId) -> bool:
        """Prepare to delete entry `id`, and return whether the policy allows that. O(groups)

        With ACKED, every group must have read and acknowledged it. With DELREF, the answer is
        always True, and this call removes the entry from the groups' pending lists.
        """
        if self.policy == b"ACKED":
            return id <= self.last_deletable and not any(
                self.view.pending_at(group, id) for group in self.groups
            )
        for group in self.groups:
            self.view.acknowledge(group, [id])
        return True

    def trim(self, length: int, below: StreamId | None, limit: int) -> tuple[int, StreamId]:
        """Trim the stream towards `length` entries, deleting the oldest that the policy allows.

        If `below` is given, only lower IDs are deleted. A nonzero `limit` caps the number deleted.
        With ACKED, the stream may stay too long even though later entries could be deleted.

        Return (number deleted, last deleted ID). That ID is LOWEST if nothing was deleted.
        """
        view = self.view
        max_deleted = view.max_deleted_id
        count, last, visited = 0, LOWEST, LOWEST
        # As in Redis, go one listpack node at a time, and stop before one that may exceed `limit`.
        while (excess := view.length - length) > 0 and (ids := view.node_ids_after(visited)):
            if limit and count + len(ids) > limit:
                break
            doomed: list[StreamId] = []
            for id in ids:
                if len(doomed) == excess or (below is not None and id >= below):
                    break
                if self.release(id):
                    doomed.append(last := id)
            count += view.delete(doomed)
            visited = ids[-1]
            # Redis also stops after a node of over `excess` entries, even if ACKED kept some.
            if len(ids) > excess or visited >= min(self.last_deletable, below or HIGHEST):
                break
        view.set_ids(view.last_id, None, max_deleted)  # trimming must not change max-deleted-id
        return count, last
