"""Decodes RDB hashes with field TTLs. Callable only from Cython; see decode_hash_ttls.pxd."""
