"""Provides what every process with clients needs: deferred commands, client limits and draining."""
