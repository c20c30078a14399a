"""Sentinel: simulated, and as processes beside real Redis servers and sentinels."""
