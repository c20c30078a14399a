"""The health checks behind `shardctl doctor`, the dashboard's alerts and `shardis_check`.

Each is a pure function of one `Reading` of the server. catalog.py lists and runs them.
"""
