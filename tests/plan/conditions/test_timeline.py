"""Pins when each alert fires and is resolved, and what it says."""

from __future__ import annotations

from swarm.plan.alerts.transitions import list_transitions
from tests.conftest import Golden
from tests.plan.conditions.incidents import INCIDENTS, IncidentWorld


def test_alerts_of_each_incident(golden: Golden) -> None:
    world, lines = IncidentWorld(), []
    for name, cause in INCIDENTS.items():
        started_at, number = world.now, world.store.alerts.last_number
        cause(world)
        world.pass_time(700)
        transitions = [it for alert in world.store.alerts.all() for it in list_transitions(alert) if it.number > number]
        lines += [name, *sorted(f"{it.at - started_at:6.0f} s {it.attributes} {it.text}" for it in transitions)]
    golden("alert_timeline.txt", "\n".join([*lines, ""]))
