"""Applies replicated data to a shard when the server is a replica."""
