"""A client for Container Storage Interface (CSI) plugins. Only nodes that have a plugin import it."""
