"""The labels with which `swarm cluster upgrade` records that it has raised the cluster's failover delay."""

DELAY_LABEL = "swarm.replace-after"
"""A node label. Its value is the `--replace-after` that the cluster gets back when the restarts are over."""
RAISED_DELAY_S = 3600.0
"""The failover delay during the restarts. It leaves time to undo an upgrade whose daemon keeps crashing."""
RENEWAL_LABEL = "swarm.replace-after-renewal"
"""A label on a node that has `DELAY_LABEL`. A running upgrade increments it before each restart."""
RAISED_DELAY_LIFETIME_S = 2 * RAISED_DELAY_S
"""Seconds without a change of `RENEWAL_LABEL` after which the leader restores the delay. A daemon's restart may begin
half an hour after the label was incremented, and its node must still get the whole raised delay.
"""
