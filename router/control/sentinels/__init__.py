"""The server as a client of its sentinels: its role at startup, isolation and the handover."""
