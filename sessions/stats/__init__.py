"""Records client activity in each process: command stats, slow log, MONITOR and CLIENT LIST."""
