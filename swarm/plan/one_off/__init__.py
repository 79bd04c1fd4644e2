"""Decides when the one-off tasks of `swarm run` may be created, and when they are stopped and removed."""
