"""Process plumbing that knows nothing of Redis: IPC and operating system facilities."""
