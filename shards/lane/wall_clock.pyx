"""See wall_clock.pxd."""

expiry_lag_ms = 0
