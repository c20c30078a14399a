"""Integration with the OS: process titles, OOM scores, systemd, the dashboard process."""
