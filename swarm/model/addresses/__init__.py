"""Derives addresses, packet marks and ports from a node's number.

`subnets` and `networks_ipv6` cover containers on cluster networks, `published_ports` covers the routing mesh, and
`tunnels` covers the encrypted tunnels between nodes.
"""
