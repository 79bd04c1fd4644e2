"""Keeps the output of removed tasks in compressed files, and reads it back. See `docs/design/logs.md`."""
