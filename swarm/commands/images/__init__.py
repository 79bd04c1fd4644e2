"""Implements `swarm image ...` and `swarm registry ...`."""
