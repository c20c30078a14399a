"""Native only: decoding hashes with field TTLs (decode_hash_ttls.pxd)."""
