"""Integrates with the OS (process titles, OOM scores, systemd), and runs the dashboard process."""
