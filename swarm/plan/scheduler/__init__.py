"""Implements the scheduler, which chooses a node for each pending task or explains why no node is suitable."""
