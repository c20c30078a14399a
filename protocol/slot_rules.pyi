"""Compiles key group rules for computing slots. Cython only: see slot_rules.pxd."""
