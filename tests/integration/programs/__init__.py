"""Client programs and task definitions that the tests run in separate processes."""
