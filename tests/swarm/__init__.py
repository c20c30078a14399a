"""A seeded swarm test: random subsets of features and faults on real processes, under load."""
