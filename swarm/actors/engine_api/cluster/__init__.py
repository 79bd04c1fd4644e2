"""Answers requests about the cluster: its services, tasks, nodes, networks, secrets and configs.

`reads` and the three modules of writes have the handlers, and `cluster` their access to the state. `answers` forms the JSON;
`event_stream` and `logs` are the answers that last.
"""
