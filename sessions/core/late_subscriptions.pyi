"""Limits which missed pub/sub messages a new subscriber is sent. It has no Python interface."""
