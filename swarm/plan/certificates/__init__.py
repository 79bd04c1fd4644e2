"""Decides when the certificates of routed hosts are ordered, renewed and deleted, and explains failures. Pure."""
