"""Contains the code that runs on every node: the daemon, the local socket, and the scopes that the node's role opens."""
