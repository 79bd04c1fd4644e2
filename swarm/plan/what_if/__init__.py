"""Predicts the effect of a change by running the real planners on a copy of the store: `swarm what-if` and `--plan`."""
