"""Runs a build for AArch64 under qemu-user, beside the native one."""
