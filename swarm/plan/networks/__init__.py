"""Computes the membership, addresses and DNS names of overlay networks."""
