"""VECTOR fields: exact (FLAT) and approximate (HNSW) nearest-neighbour search."""
