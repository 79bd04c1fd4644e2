"""Implements the streams for clients that watch the cluster.

`progress` follows one change until it is complete, `event_watch` streams the event journal, and `overview` streams all
nodes, services and tasks for live views.
"""
