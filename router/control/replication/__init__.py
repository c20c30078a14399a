"""The router's part of replication: the role, failover and the handling of lost data."""
