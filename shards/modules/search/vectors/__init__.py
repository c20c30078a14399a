"""Indexes VECTOR fields for exact (FLAT) and approximate (HNSW) nearest-neighbour search.

USearch provides the HNSW graph, and NumKong computes the distances. FLOAT32 vectors on CPUs with
AVX2 use our own distance code instead, which reads the stored vectors in place. During a graph
traversal it also sums in single precision, which is faster than NumKong's double precision.

A distance must not depend on where the vector is stored, so distances are computed one at a time.

These alternatives to NumKong do not fit:

- With a BLAS matrix-vector product, a distance can depend on the vector's position in the matrix.
- NumPy has no bfloat16, and needs a temporary matrix for L2 distances.
- SimSIMD crashes in a process that also loads USearch, because their exported symbols clash.
"""
