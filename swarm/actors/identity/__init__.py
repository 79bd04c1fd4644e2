"""Manages a node's identity: bootstrapping or joining a cluster, and issuing and renewing certificates."""
