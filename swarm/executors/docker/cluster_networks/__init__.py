"""Implements cluster networks on a Docker Engine.

`networks` creates the bridges and tunnels that `config` computes, and attaches containers. `balancing` routes the
virtual IPs of services to their tasks, and `dns_clients` identifies the container that sent a DNS query.
"""
