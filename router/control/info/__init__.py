"""Builds the INFO reply, in Redis's format, from the statistics of all the server's processes.

figures.py collects the statistics, one function builds each section, and rendering.py lists the
sections. Redis fields that have no meaning in this server are omitted, because a missing field is
better than a wrong number.
"""
