from collections.abc import Callable

def reduce_rows(
    series: list[bytes],
    kind: int,
    is_reversed: bool,
    count: int,
    resp: int,
    write: Callable[[bytes], None],
) -> None:
    """Combine the packed samples of several series by timestamp, for GROUPBY ... REDUCE.

    `kind` is the reducer's index in AGGREGATORS. Empty `series`, and write an encoded reply with at
    most `count` samples, in pieces. It calls `checkpoint`. O(samples x log(series))
    """
