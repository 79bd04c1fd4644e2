"""Runs HAProxy on an ingress node and configures it through its runtime API."""
