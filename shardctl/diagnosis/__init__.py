"""shardctl doctor, and the checks and advice that it shares with the dashboard."""
