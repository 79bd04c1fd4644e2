"""Implements the `tunnel` actor, which maintains the encrypted tunnels between nodes."""
