"""Computes each node's nftables configuration for the routing mesh, which routes published ports to tasks on any node."""
