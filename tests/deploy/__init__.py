"""The Helm chart and the Compose file, on a real API server and as processes."""
