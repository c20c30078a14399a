"""Implements the RESP session without I/O, and the base class of its command dispatchers."""
