"""Handles Docker API requests about the cluster: its services, tasks, nodes, networks, secrets and configs.

The handlers are in `reads` and the three write modules, and `client` gives them access to the cluster state. `answers`
builds the JSON responses. `event_stream` and `logs` implement the streaming responses.
"""
