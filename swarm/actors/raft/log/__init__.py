"""Manages a Raft member's log: persisting it, applying it to the store, and taking snapshots.

`disk` writes the log, `feed` passes committed entries to the store, and `snapshots` takes the snapshots that replace
the start of the log. `gap` tracks lost entries until the leader has resent them.
"""
