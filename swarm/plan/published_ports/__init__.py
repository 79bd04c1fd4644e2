"""Decides what each node's packet tables hold, so that published ports lead to tasks on all nodes."""
