"""Invariants that every simulated cluster must maintain. They are checked while the simulation runs."""
