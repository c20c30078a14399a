"""Cuckoo filters and the CF.* commands."""
