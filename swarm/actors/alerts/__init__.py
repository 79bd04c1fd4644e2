"""Alerts: the leader's deliveries to webhooks, and each node's check of its free disk space."""
