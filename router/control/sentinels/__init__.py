"""The server as a client of its sentinels: its role at startup, and the handover on SIGTERM."""
