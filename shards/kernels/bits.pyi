"""Native only: strings as rows of bits (bits.pxd)."""
