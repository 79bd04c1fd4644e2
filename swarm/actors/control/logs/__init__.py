"""Collects task logs from the nodes that ran the tasks.

`broker` is the actor on the leader that merges a service's logs.
"""
