"""Keeps saves, rewrites, slot migrations and other long operations from interfering."""
