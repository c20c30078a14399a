"""The Redis Cluster bus, for `cluster-member server`. See docs/internals/cluster-bus.md."""
