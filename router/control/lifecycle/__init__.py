"""Handles shutdown, planned restarts, upgrades, and changes to the workers and listeners."""
