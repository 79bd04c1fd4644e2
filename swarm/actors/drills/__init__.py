"""Freezes a node for `swarm drill`, so that the rest of the cluster sees it as lost."""
