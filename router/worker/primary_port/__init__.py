"""Implements `primary-port`, which always leads clients to the current primary.

A primary serves these connections itself, and a replica relays them to its primary.
"""
