"""Serves the Docker Engine API on a local socket. This package handles cluster requests and forwards all other requests
to the node's engine.
"""
