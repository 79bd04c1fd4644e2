"""The interface to restic, which stores backups."""
