"""Records the data directories of a node's containers, and keeps anonymous volumes beyond their containers."""
