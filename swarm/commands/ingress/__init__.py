"""Implements the commands for routes and their certificates."""
