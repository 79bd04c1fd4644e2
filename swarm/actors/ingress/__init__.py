"""Distributes routes and certificates from the leader to the ingress nodes, and keeps their proxies up to date."""
