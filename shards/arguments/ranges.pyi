"""Native only: the ends of sorted set ranges (ranges.pxd)."""
