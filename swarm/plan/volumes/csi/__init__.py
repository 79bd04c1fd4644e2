"""Volumes that drivers make: which node has one, and which call is due."""
