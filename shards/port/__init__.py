"""A shard's own port, where cluster clients bypass the workers."""
