"""Decides what a deployer may change: new revisions and rollbacks. Pure."""
