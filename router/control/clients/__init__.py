"""Manages the server-wide state that affects clients.

This covers CLIENT PAUSE, CLIENT TRACKING redirects and MONITOR. It also decides which commands to
refuse, for example while data is loading.
"""
