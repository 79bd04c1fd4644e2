"""Examines the cluster for `swarm doctor`: each node measures itself, and the leader collects and evaluates the results.

The `examiner` actor runs on every node, the `doctor` actor runs on the leader, and `node_requests` routes requests
between them. The checks themselves are in `swarm.plan.doctor`.
"""
