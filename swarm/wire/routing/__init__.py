"""Manages the links to other nodes and routes each message to its actor."""
