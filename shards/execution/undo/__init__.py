"""Rollback of scripts and transactions that have not committed."""
