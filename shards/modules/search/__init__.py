"""Secondary indexes and the FT.* commands."""

import os

# Importing NumPy would otherwise start a BLAS thread per core in every shard.
os.environ["OPENBLAS_NUM_THREADS"] = "1"
