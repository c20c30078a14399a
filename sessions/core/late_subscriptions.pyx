"""See late_subscriptions.pxd."""
