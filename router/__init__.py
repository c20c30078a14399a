"""Contains the server's entry point, its control process (control/) and I/O workers (worker/).

The two subpackages never import each other. Only main.py imports both. The replicator (replicator/)
is a worker too, and builds on worker/.
"""
