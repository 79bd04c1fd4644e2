"""Decides what the proxies of the ingress nodes serve, and assesses the state of routes. Pure."""
