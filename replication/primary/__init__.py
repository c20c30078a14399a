"""Serving replicas, as a primary or as a link in a chain."""
