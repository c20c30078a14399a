"""Indexes VECTOR fields for exact (FLAT) and approximate (HNSW) nearest-neighbour search.

The NumKong library computes distances, except for FLOAT32 vectors on CPUs with AVX2. Those use our
own kernels, which read the stored vectors in place. For HNSW graph traversal, our kernels sum in
single precision, which is faster than NumKong's double precision.

Both NumKong and our kernels compute one distance at a time. This guarantees that a vector's
position in storage does not affect the result. Other libraries were rejected for these reasons:

- A BLAS matrix-vector product does not give that guarantee.
- NumPy has no bfloat16, and cannot compute L2 distances without a temporary matrix.
- NumKong's predecessor SimSIMD crashes in a process that also loads USearch, the HNSW library,
  because their exported symbols clash.

A graph search always keeps at least 64 candidates: on 8,000 clustered vectors, recall was 0.85 with
10 candidates and 1.0 with 64.
"""
