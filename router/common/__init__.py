"""What the control process and the workers both use: server log, listeners, host checks."""
