"""Native only: storage for the TTLs of hash fields (field_ttls.pxd)."""
