"""Implements `swarm exec` and `swarm cp`, which run processes in tasks and copy files to and from them."""
