"""Manages local volumes: tracks where their data is, decides which tasks may use it, and plans migration, replication
and failover.
"""
