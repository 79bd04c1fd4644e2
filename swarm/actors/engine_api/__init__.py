"""Serves the Docker Engine API on a local socket. Cluster requests are handled here, and all others by the node's engine."""
