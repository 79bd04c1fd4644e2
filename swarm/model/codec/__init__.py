"""Serializes objects and changes for storage and for the network."""
