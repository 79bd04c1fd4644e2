"""Implements the leader's side of the agent sessions, which sends assignments and receives task statuses."""
