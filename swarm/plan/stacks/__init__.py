"""Decides how stacks are deployed: the steps of a release, their validation and order, and the history."""
