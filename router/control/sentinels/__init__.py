"""Sentinel group membership: choosing a role at startup, detecting isolation, and handing over."""
