"""What any process with clients provides: deferred commands, client limits and draining."""
