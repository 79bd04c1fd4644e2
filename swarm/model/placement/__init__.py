"""The inputs of scheduling: placement constraints, and the resources that tasks reserve."""
