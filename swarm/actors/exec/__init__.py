"""Runs exec processes inside tasks, on whichever node the task is running."""
