"""Converts Compose files and an environment into the specs of a stack.

This package does not contact the cluster; `commands/stacks/stack.py` does.
"""
