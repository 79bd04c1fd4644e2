"""Implements the commands that manage the cluster itself: settings, join tokens, root certificate and unlock key."""
