"""Provides what every process with clients needs: slow-path commands, pauses and draining."""
