"""Implements the commands that run on the local host and need no cluster. They manage the daemon, its systemd unit,
backups and the demo.
"""
