"""A node's interfaces to time, randomness, disks, networks and the host.

All other code receives these ports as arguments.
"""
