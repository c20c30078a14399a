"""Contains the server's entry point, its control process (control/) and I/O workers (worker/).

Only main.py and table.py import both subpackages.
"""
