"""Parses the attributes of a VECTOR field and of a vector query, without third-party imports."""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from protocol.errors import CommandError

DIM_MAX = 32768
M_MAX = 256
EF_CONSTRUCTION_MAX = 4096
COUNT_MAX = 2**63 - 1
NAME_SHOWN_MAX = 64

ELEMENT_BYTES = {"FLOAT32": 4, "FLOAT64": 8, "FLOAT16": 2, "BFLOAT16": 2, "INT8": 1, "UINT8": 1}
METRICS = ("L2", "IP", "COSINE")
REQUIRED = ("TYPE", "DIM", "DISTANCE_METRIC")
SIZING_HINTS = ("INITIAL_CAP", "BLOCK_SIZE")  # storage grows by pages, so these change nothing
HNSW_ONLY = ("M", "EF_CONSTRUCTION", "EF_RUNTIME", "EPSILON")
SVS = "SVS-VAMANA"
SVS_ONLY = (
    *("GRAPH_MAX_DEGREE", "CONSTRUCTION_WINDOW_SIZE", "SEARCH_WINDOW_SIZE", "EPSILON"),
    *("COMPRESSION", "TRAINING_THRESHOLD", "REDUCE"),
)
SVS_TUNING = ("SEARCH_WINDOW_SIZE", "SEARCH_BUFFER_CAPACITY", "USE_SEARCH_HISTORY")
COMPRESSIONS = (
    "LVQ4",
    "LVQ8",
    "LVQ4X4",
    "LVQ4X8",
    "LEANVEC4X8",
    "LEANVEC8X8",
    "GLOBALSQ8",
    "NO_COMPRESSION",
)


@dataclass(frozen=True)
class VectorParams:
    """The algorithm and attributes with which a VECTOR field was declared."""

    algorithm: str
    type: str
    dim: int
    metric: str
    m: int = 16
    ef_construction: int = 200
    ef_runtime: int = 10
    epsilon: float = 0.01

    @property
    def blob_bytes(self) -> int:
        """The size of one vector in bytes."""
        return self.dim * ELEMENT_BYTES[self.type]

    def words(self) -> list[bytes]:
        """Return the arguments that follow VECTOR in the FT.CREATE for this field."""
        pairs: list[object] = ["TYPE", self.type, "DIM", self.dim, "DISTANCE_METRIC", self.metric]
        if self.algorithm == "HNSW":
            pairs += ["M", self.m, "EF_CONSTRUCTION", self.ef_construction]
            pairs += ["EF_RUNTIME", self.ef_runtime, "EPSILON", self.epsilon]
        return [str(word).encode() for word in (self.algorithm, len(pairs), *pairs)]

    def info(self) -> list[bytes | int]:
        """Return the field's attributes for FT.INFO, as alternating names and values.

        They must be in RediSearch's order, because the RedisVL client reads them by position.
        """
        pairs: list[bytes | int] = [b"algorithm", self.algorithm.encode()]
        pairs += [b"data_type", self.type.encode(), b"dim", self.dim]
        pairs += [b"distance_metric", self.metric.encode()]
        if self.algorithm == "HNSW":
            pairs += [b"M", self.m, b"ef_construction", self.ef_construction]
        return pairs


@dataclass(frozen=True)
class Tuning:
    """Per-query HNSW search parameters."""

    ef_runtime: int
    epsilon: float
    policy: str | None = None  # ADHOC_BF or BATCHES; None chooses by cost
    batch_size: int | None = None


def parse_params(words: Sequence[bytes], at: int) -> tuple[VectorParams, int]:
    """Parse a VECTOR field's `algorithm count name value ...`, starting at `words[at]`.

    Return the parameters, and the position of the first argument after them.
    """
    if at + 2 > len(words):
        raise CommandError(b"ERR Bad arguments for vector field: expected an algorithm and a count")
    algorithm = _choice("algorithm", words[at], ("FLAT", "HNSW", SVS))
    count = _integer("number of parameters", words[at + 1], 0, COUNT_MAX)
    end = at + 2 + count
    if count % 2 or end > len(words):
        raise CommandError(
            b"ERR Bad number of arguments for vector similarity index: expected %d names and values"
            % count
        )
    given = {_name(words[i]): words[i + 1] for i in range(at + 2, end, 2)}
    known = REQUIRED + SIZING_HINTS + {"HNSW": HNSW_ONLY, SVS: SVS_ONLY}.get(algorithm, ())
    _refuse_others(given, known, f"{algorithm} index")
    for name in REQUIRED:
        if name not in given:
            raise CommandError(
                f"ERR Missing mandatory parameter: cannot create {algorithm} index "
                f"without specifying {name} argument".encode()
            )
    if algorithm == SVS:
        algorithm, given = "HNSW", given | _as_hnsw(given)
    for name in SIZING_HINTS:
        _integer(name, given.get(name, b"0"), 0, COUNT_MAX)
    optional: dict[str, Any] = {}
    ranges = ("M", 2, M_MAX), ("EF_CONSTRUCTION", 1, EF_CONSTRUCTION_MAX)
    for name, low, high in (*ranges, ("EF_RUNTIME", 1, COUNT_MAX)):
        if name in given:
            optional[name.lower()] = _integer(name, given[name], low, high)
    if "EPSILON" in given:
        optional["epsilon"] = _epsilon(given["EPSILON"])
    params = VectorParams(
        algorithm,
        _choice("TYPE", given["TYPE"], ELEMENT_BYTES),
        _integer("DIM", given["DIM"], 1, DIM_MAX),
        _choice("DISTANCE_METRIC", given["DISTANCE_METRIC"], METRICS),
        **optional,
    )
    return params, end


def _as_hnsw(given: Mapping[str, bytes]) -> dict[str, bytes]:
    """Translate the `given` attributes of an SVS-VAMANA field to the equivalent HNSW attributes.

    The compression attributes are validated but ignored: vectors are never compressed.
    """

    def number(name: str, default: int) -> int:
        return _integer(name, given[name], 1, COUNT_MAX) if name in given else default

    _choice("COMPRESSION", given.get("COMPRESSION", b"NO_COMPRESSION"), COMPRESSIONS)
    for name in "TRAINING_THRESHOLD", "REDUCE":
        _integer(name, given.get(name, b"0"), 0, COUNT_MAX)
    return {
        "M": b"%d"
        % min(max(number("GRAPH_MAX_DEGREE", 32) // 2, 2), M_MAX),  # layer 0 has 2M links
        "EF_CONSTRUCTION": b"%d"
        % min(number("CONSTRUCTION_WINDOW_SIZE", 200), EF_CONSTRUCTION_MAX),
        "EF_RUNTIME": b"%d" % number("SEARCH_WINDOW_SIZE", 10),
    }


def parse_tuning(params: VectorParams, attributes: Mapping[str, bytes], knn: bool) -> Tuning:
    """Validate a vector query's attributes, and return its search parameters.

    `knn` is True for a KNN query, and False for a range query.
    """
    known = ["HYBRID_POLICY", "BATCH_SIZE"] if knn else []
    if params.algorithm == "HNSW":
        known += ["EF_RUNTIME" if knn else "EPSILON", *SVS_TUNING]
    _refuse_others(attributes, known, f"{params.algorithm} {'KNN' if knn else 'range'} query")
    ef_runtime, epsilon, policy, batch_size = params.ef_runtime, params.epsilon, None, None
    for name in "SEARCH_BUFFER_CAPACITY", "SEARCH_WINDOW_SIZE", "EF_RUNTIME":
        if name in attributes:
            ef_runtime = _integer(name, attributes[name], 1, COUNT_MAX)
    if "USE_SEARCH_HISTORY" in attributes:
        _choice("USE_SEARCH_HISTORY", attributes["USE_SEARCH_HISTORY"], ("ON", "OFF", "AUTO"))
    if "EPSILON" in attributes:
        epsilon = _epsilon(attributes["EPSILON"])
    if "HYBRID_POLICY" in attributes:
        policy = _choice("HYBRID_POLICY", attributes["HYBRID_POLICY"], ("ADHOC_BF", "BATCHES"))
    if "BATCH_SIZE" in attributes:
        if policy == "ADHOC_BF":
            raise CommandError(b"ERR BATCH_SIZE cannot be used with HYBRID_POLICY ADHOC_BF")
        batch_size = _integer("BATCH_SIZE", attributes["BATCH_SIZE"], 1, COUNT_MAX)
    return Tuning(ef_runtime, epsilon, policy, batch_size)


def _name(word: bytes) -> str:
    return word[:NAME_SHOWN_MAX].upper().decode("latin-1")


def _refuse_others(names: Collection[str], known: Collection[str], where: str) -> None:
    for name in names:
        if name not in known:
            shown = ascii(name[:NAME_SHOWN_MAX])
            raise CommandError(f"ERR Unsupported attribute {shown} for a vector {where}".encode())


def _bad(name: str, reason: str) -> CommandError:
    return CommandError(f"ERR Bad arguments for vector similarity {name}: {reason}".encode())


def _choice(name: str, word: bytes, choices: Collection[str]) -> str:
    choice = _name(word)
    if choice not in choices:
        raise _bad(name, f"{choice!a} is not supported, use one of {', '.join(choices)}")
    return choice


def _integer(name: str, word: bytes, low: int, high: int) -> int:
    if not (word.isdigit() and len(word) < 20 and low <= int(word) <= high):
        raise _bad(name, f"expected an integer from {low} to {high}")
    return int(word)


def _epsilon(word: bytes) -> float:
    try:
        value = float(word)
    except ValueError:
        value = math.nan
    if not 0 < value < math.inf:
        raise _bad("EPSILON", "expected a positive number")
    return value
