"""Runs this server as a member of a sentinel group: a primary and replicas under Sentinel.

It chooses the role at startup, detects isolation from the group, and hands the primary role over.
"""
