"""Describes the cluster topology to clients, redirects their requests, and sends MIGRATE's keys."""
