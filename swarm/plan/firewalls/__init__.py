"""Finds out from a host's firewall rules whether clients can reach a port, and builds the commands that open it. Pure.

`swarm setup` and `swarm doctor` share this. A probe from another node cannot tell, because firewalls usually admit the nodes.
"""
