"""Job queue frameworks with their default settings and no hash tags, beside Redis."""
