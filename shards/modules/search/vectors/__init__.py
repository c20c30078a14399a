"""Indexes VECTOR fields for exact (FLAT) and approximate (HNSW) nearest-neighbour search.

The NumKong library computes distances. It measures each stored vector separately, which a BLAS
matrix-vector product does not guarantee. NumPy has no bfloat16, and no L2 kernel without a
temporary matrix. NumKong's predecessor SimSIMD exports the same symbols, and crashes in a process
that also loads USearch, the HNSW library. NumKong accumulates FLOAT32 in double precision, so on
AVX2 the graph traversal uses our own faster kernels.

A graph search always keeps at least 64 candidates: on 8,000 clustered vectors, recall was 0.85 with
10 candidates and 1.0 with 64.
"""
