"""Being a replica: the link to the primary, the full sync and applying the stream."""
