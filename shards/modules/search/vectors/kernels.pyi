from array import array
from mmap import mmap

import numpy as np
from numpy.typing import NDArray

def graph_metric(metric: str) -> int: ...
def is_finite(blob: bytes, element_bytes: int, exponent: int) -> bool: ...
def gather(pages: list[mmap], page_rows: int, row_bytes: int, rows: NDArray[np.int64]) -> bytes: ...
def measure_float32(
    pages: list[mmap],
    page_rows: int,
    rows: NDArray[np.int64],
    query: bytes,
    metric: str,
    measured: NDArray[np.float64],
) -> None: ...
def to_distances(
    measured: NDArray[np.float64], is_product: bool, is_single_precision: bool
) -> None: ...
def owned_by(owners: NDArray[np.int64], documents: array[int]) -> bytes: ...
def nearest_owners(
    owners: NDArray[np.int64],
    distances: NDArray[np.float64],
    rows: int,
    radius: float,
    keys: list[bytes] | None = None,
) -> dict[int, float]: ...
