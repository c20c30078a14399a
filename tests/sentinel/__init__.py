"""Sentinel tests, in simulation and as processes alongside real Redis servers and sentinels."""
