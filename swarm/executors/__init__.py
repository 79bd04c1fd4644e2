"""Runs tasks as plain processes or as containers.

Third parties register executors under the entry-point group `swarm.executors`.
"""
