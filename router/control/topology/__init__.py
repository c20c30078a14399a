"""Changes which shard owns which slot: migration, resizing, rebalancing and co-location."""
