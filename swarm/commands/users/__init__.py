"""Implements `swarm user ...`, `swarm login` and `swarm context ...`."""
