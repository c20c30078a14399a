"""A vector space: validates vectors of one type and size, and measures distances between them."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import numkong
import numpy as np
from numpy.typing import NDArray

from shards.modules.search.vectors.kernels import is_finite, to_distances
from shards.modules.search.vectors.params import VectorParams

type Vectors = NDArray[Any]
type Distances = NDArray[np.float64]
type Integers = NDArray[np.int64]

# NumPy has no bfloat16, so those elements are stored as their bits.
STORED_AS = {
    "FLOAT32": "<f4",
    "FLOAT64": "<f8",
    "FLOAT16": "<f2",
    "BFLOAT16": "<u2",
    "INT8": "i1",
    "UINT8": "u1",
}
EXPONENTS = {"FLOAT32": 0x7F80, "FLOAT64": 0x7FF0, "FLOAT16": 0x7C00, "BFLOAT16": 0x7F80}
NUMBER_TYPES = {int, float}

KERNELS: dict[str, Callable[..., Any]] = {
    "L2": numkong.sqeuclidean,
    "IP": numkong.dot,
    "COSINE": numkong.angular,
}


class Space:
    """Validates, encodes and measures the vectors of one field.

    Vectors are passed around as blobs: their little-endian elements, as in a hash field.
    """

    def __init__(self, params: VectorParams) -> None:
        self.params = params
        self.dtype = np.dtype(STORED_AS[params.type])
        self._row_type = np.dtype((self.dtype, (params.dim,)))
        self.blob_bytes = params.blob_bytes
        self._kernel = KERNELS[params.metric]
        self._options = {"dtype": "bf16"} if params.type == "BFLOAT16" else {}

    def matrix(self, buffer: Any) -> Vectors:
        """View a buffer of concatenated vectors as a matrix with one per row, without copying."""
        return np.frombuffer(buffer, self._row_type)

    def validate(self, blob: bytes) -> bytes:
        """Return `blob`, or raise ValueError if it is not a vector of this space."""
        if len(blob) != self.blob_bytes:
            raise ValueError(
                f"vector blob size ({len(blob)}) does not match "
                f"index's expected size ({self.blob_bytes})"
            )
        exponent = EXPONENTS.get(self.params.type)
        if exponent and not is_finite(blob, self.dtype.itemsize, exponent):
            raise ValueError("vector contains NaN or infinity")
        return blob

    def encode(self, numbers: object) -> bytes:
        """Convert a JSON array of numbers to the binary vector format. Raises ValueError."""
        if not isinstance(numbers, list) or not set(map(type, numbers)) <= NUMBER_TYPES:
            raise ValueError("vector is not an array of numbers")
        if len(numbers) != self.params.dim:
            raise ValueError(f"vector has {len(numbers)} elements, expected {self.params.dim}")
        exact = np.array(numbers, np.float64)
        with np.errstate(all="ignore"):
            if self.params.type == "BFLOAT16":
                bits = exact.astype(np.float32).view(np.uint32)
                # Round half to even.
                stored = ((bits + 0x7FFF + (bits >> 16 & 1)) >> 16).astype(self.dtype)
            else:
                stored = exact.astype(self.dtype)
        if self.dtype.itemsize == 1 and (stored != exact).any():
            raise ValueError(f"vector has an element that is not a valid {self.params.type}")
        return self.validate(stored.tobytes())

    def measure(self, rows: Vectors, query: Vectors) -> Distances:
        """Compare each vector in `rows` with `query`, and return the metric's raw values.

        These are squared L2 distances, dot products or cosine distances. `distances` converts them
        to the values that RediSearch reports.
        """
        # The kernel handles each row separately, so its position does not affect its result.
        return np.asarray(self._kernel(rows, query, **self._options), np.float64).reshape(-1)

    def distances(self, measured: Distances) -> Distances:
        """Convert raw metric values from `measure`, in place, to RediSearch's distances.

        For example, an inner product x becomes 1 - x. A result that overflows becomes infinity.
        """
        to_distances(measured, self.params.metric == "IP", self.params.type != "FLOAT64")
        return measured
