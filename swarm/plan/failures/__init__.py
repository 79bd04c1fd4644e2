"""Keeps the last output of failed tasks, and attaches it to their events."""
