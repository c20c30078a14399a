"""Provides IPC and operating system helpers for the server's processes."""
