"""Implements the `mesh` actor, which serves the ports that are published on every node."""
