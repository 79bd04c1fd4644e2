"""Defines the reports that planners build and clients receive. They are here so that a command loads no planner."""
