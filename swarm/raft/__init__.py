"""Implements Raft as a state machine without I/O. It uses no trio, clock, files or loggers, and the caller supplies the
source of randomness.
"""
