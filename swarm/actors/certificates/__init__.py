"""Obtains and renews the certificates of routed hosts on the leader, and serves `swarm cert`."""
