"""Runs this server as a member of a sentinel group: a primary and replicas under Sentinel.

This package decides whether the server starts as the primary or as a replica, and detects when it
is cut off from the group. It also makes a primary step down so that a replica can take over.
"""
