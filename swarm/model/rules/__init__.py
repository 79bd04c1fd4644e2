"""Validates the service specs, secrets, configs and networks in requests before they are stored."""
