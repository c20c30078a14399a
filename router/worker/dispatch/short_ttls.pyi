"""Finds the requests that start a TTL. It has no Python interface."""
