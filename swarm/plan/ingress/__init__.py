"""Decides what the proxies of the ingress nodes serve, and when certificates are ordered. Pure."""
