"""Rolls back scripts and transactions that have not committed."""
