"""Decisions about backups: what runs when and where, what is kept, and how a restore replaces a volume."""
