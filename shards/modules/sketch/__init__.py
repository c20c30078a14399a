"""Storage and handler code that the probabilistic types share."""
