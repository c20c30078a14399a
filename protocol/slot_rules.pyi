"""Active expiry. Cython only: see expiry.pxd."""
