"""INFO: the server's statistics, summed over its processes, in Redis's format.

Each section is a function of the collected stats (`Figures`) and of the router's components.
rendering.py lists the sections. Fields that have no meaning in this server are omitted, because a
missing field is better than a wrong number.
"""
