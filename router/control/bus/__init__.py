"""The router's side of the cluster bus, imported only with `cluster-member server`."""
