"""Implements the replica's side: the link to the primary, the full sync and applying the stream."""
