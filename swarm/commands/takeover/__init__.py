"""Implements `swarm import compose`, which replaces a running Docker Compose project with a stack."""
