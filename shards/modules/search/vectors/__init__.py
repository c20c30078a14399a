"""Indexes VECTOR fields for exact (FLAT) and approximate (HNSW) nearest-neighbour search.

The NumKong library computes distances, except for FLOAT32 on AVX2, where our own kernels read the
stored vectors in place. Both measure each vector separately, so that its position cannot affect its
distance. A BLAS matrix-vector product does not guarantee that. NumPy has no bfloat16, and cannot
compute L2 distances without a temporary matrix.

NumKong's predecessor SimSIMD is not usable: its exported symbols clash, and it crashes in a process
that also loads USearch, the HNSW library. NumKong accumulates FLOAT32 in double precision, so on
AVX2 the graph traversal uses our own faster single-precision kernels.

A graph search always keeps at least 64 candidates: on 8,000 clustered vectors, recall was 0.85 with
10 candidates and 1.0 with 64.
"""
