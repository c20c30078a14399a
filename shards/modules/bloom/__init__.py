"""Bloom filters and the BF.* commands."""
