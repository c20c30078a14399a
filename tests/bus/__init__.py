"""Tests of the cluster bus."""
