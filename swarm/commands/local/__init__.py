"""Implements the commands that run on the local host and need no cluster: the daemon, its unit, backups and the demo."""
