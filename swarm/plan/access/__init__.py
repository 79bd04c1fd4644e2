"""Decides which new revisions and rollbacks a deployer may make. Pure."""
