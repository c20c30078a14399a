# A pseudo database number in a session's watches. It marks the extra watch on the shard that is
# importing the key's slot.
ALSO: int
# An entry in a session's watches. It means that a shard has lost a watch, so EXEC must fail.
LOST_WATCH: dict[tuple[int, bytes], int]
