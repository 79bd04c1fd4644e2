"""Collects task logs from the nodes that ran the tasks.

`broker` is the actor on the leader that merges a service's logs. `relay` is the actor on every manager that reads logs
from the nodes connected to that manager.
"""
