"""Holds the cluster's state in memory as indexed tables, applies transactions to it, and supports snapshots."""
