"""Implements the cluster's certificate authority, as pure functions over keys, certificates and tokens."""
