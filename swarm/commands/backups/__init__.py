"""Implements the commands for backup targets, volume backups and recovery."""
