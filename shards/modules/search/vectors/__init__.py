"""Indexes VECTOR fields for exact (FLAT) and approximate (HNSW) nearest-neighbour search.

The NumKong library computes distances. The exception is FLOAT32 on AVX2, where our own kernels read
the stored vectors in place. NumKong accumulates FLOAT32 in double precision, so the graph traversal
there uses our faster single-precision kernels.

Either way, each distance is computed separately, so it cannot depend on where the vector is stored.
The alternatives fall short:

- A BLAS matrix-vector product does not give that guarantee.
- NumPy has no bfloat16, and cannot compute L2 distances without a temporary matrix.
- NumKong's predecessor SimSIMD crashes in a process that also loads USearch, the HNSW library,
  because their exported symbols clash.

A graph search always keeps at least 64 candidates: on 8,000 clustered vectors, recall was 0.85 with
10 candidates and 1.0 with 64.
"""
