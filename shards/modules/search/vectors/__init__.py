"""VECTOR fields: exact (FLAT) and approximate (HNSW) nearest-neighbour search.

NumKong measures each row separately, which a BLAS matrix-vector product does not guarantee. It
accumulates FLOAT32 in double precision, so on AVX2 the graph navigates with our own faster kernels.
Its predecessor SimSIMD exports the same symbols, and crashes in a process that also has USearch.
NumPy has no bfloat16, and no L2 kernel without a temporary matrix.

No search is narrower than 64: on 8,000 clustered vectors, recall was 0.85 at a width of 10 and 1.0
at 64.
"""
