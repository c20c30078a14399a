"""shardctl doctor, and the advice that it shares with the dashboard."""
