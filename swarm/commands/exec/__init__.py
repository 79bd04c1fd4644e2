"""`swarm exec` and `swarm cp`: programs inside of tasks, and their files."""
