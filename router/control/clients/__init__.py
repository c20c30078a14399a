"""Server-wide client state: CLIENT PAUSE, refused commands, tracking redirects, MONITOR."""
