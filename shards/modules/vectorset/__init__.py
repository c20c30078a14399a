"""Vector sets: the V* commands of Redis 8."""
