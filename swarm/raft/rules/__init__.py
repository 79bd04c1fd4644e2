"""Implements the Raft protocol rules, with one module each for elections, replication, membership, reads, snapshots and
leadership transfer.
"""
