"""What a process records about its clients: command stats, slow log, MONITOR, CLIENT LIST."""
