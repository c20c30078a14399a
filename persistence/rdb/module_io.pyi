"""Reads and writes the RDB fields of module values, only for Cython callers (module_io.pxd)."""
