"""The checking workload, which the group checker, the swarm and the production soak share."""
