"""The stored objects and rules of backups: targets, policies, repositories and operations."""
