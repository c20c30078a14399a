"""Tests of the Helm chart and the Compose file, with containers run as plain processes."""
