"""INFO: the server's statistics, summed over its processes, in Redis's format.

Each section is a function of `Figures` and of components, and rendering.py lists them. Fields that
have no meaning here are omitted, because a missing field is better than a wrong number.
"""
