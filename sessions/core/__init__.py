"""The sans-IO RESP session, and the base of the dispatchers that run its commands."""
