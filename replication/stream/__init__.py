"""What a primary sends: the merged command stream and the snapshot of a full sync."""
