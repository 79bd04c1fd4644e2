"""Test doubles: in-memory ports and actors for testing one subsystem at a time."""
