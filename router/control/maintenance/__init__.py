"""Keeps saves, AOF rewrites, slot migrations and other long operations from conflicting."""
