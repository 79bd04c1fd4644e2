"""Implements the Raft member actor, which connects the Raft core to its disk and its peers."""
