"""Serves a node's HTTP endpoints other than the Docker API: health checks and metrics."""
