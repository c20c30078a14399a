"""Index definitions and their parser. Any process may import these: they need no library."""
