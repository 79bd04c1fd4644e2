"""Provides network I/O: transports between nodes, sockets, the host's network devices, and DNS."""
