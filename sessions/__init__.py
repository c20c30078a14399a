"""Implements client sessions: the RESP state of one connection, independent of its transport."""
