"""The node's on-disk state: the Raft log, snapshots, the state directory, and the agent's task records."""
