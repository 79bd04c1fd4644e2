"""Implements `swarm volume ...` for local volumes and CSI volumes."""
