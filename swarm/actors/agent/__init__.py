"""Runs a node's tasks: maintains the session with a manager, supervises each task, and reports task statuses."""
