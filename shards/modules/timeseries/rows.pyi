def reduce_rows(series: list[bytes], kind: int, is_reversed: bool, count: int, resp: int) -> bytes:
    """The reply with at most `count` samples, each of which combines those of one timestamp.

    O(samples x log(series))
    """
