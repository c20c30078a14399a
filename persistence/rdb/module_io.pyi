"""Native only: the fields of module values (module_io.pxd)."""
