"""Makes decisions about nodes: liveness, roles, removal, and each node's assignments."""
