"""Serves the Docker API to users on their own machines, enforcing their permissions."""
