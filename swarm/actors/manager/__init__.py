"""Contains the code that runs only on managers: the manager scope, and within it the leader scope with its planners."""
