"""Streams to clients that follow the cluster.

`progress` follows one change until it is complete, `event_watch` passes on the journal, and `overview` has all nodes, services
and tasks for live views.
"""
