"""Helpers shared by the router, the workers and Sentinel: logging, listeners, host checks."""
