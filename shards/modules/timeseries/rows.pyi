def reduce_rows(series: list[bytes], kind: int, is_reversed: bool, count: int, resp: int) -> bytes:
    """Combine the packed samples of several series by timestamp, for GROUPBY ... REDUCE.

    `kind` is the reducer's index in AGGREGATORS. Return an encoded reply with at most `count`
    samples. O(samples x log(series))
    """
