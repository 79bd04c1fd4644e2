"""Implements `swarm top`, a live view of the cluster in the terminal."""
