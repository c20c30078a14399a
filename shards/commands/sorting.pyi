from protocol.reply import Reply
from shards.lane.context import Context

NOT_A_NUMBER: bytes

def sort_key(ctx: Context, args: list[bytes], may_store: bool, reply: Reply) -> None: ...
def split_pattern(pattern: bytes) -> tuple[bytes, bytes, bytes | None] | None: ...
