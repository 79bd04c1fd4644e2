"""Actors that move and replicate volume data between nodes and manage CSI volumes."""
