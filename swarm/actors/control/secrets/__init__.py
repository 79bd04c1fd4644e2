"""Serves requests about secrets and configs: `api` is the actor that receives them, and `secret_requests` decides."""
