"""Defines the syntax of routes: host names, paths, address ranges, the `--route` flag and the `swarm.routes` label."""
