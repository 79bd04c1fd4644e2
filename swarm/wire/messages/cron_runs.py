"""Requests about the runs of jobs."""

from __future__ import annotations

from attrs import frozen

from swarm.model.objects import Service
from swarm.runtime.message import Request
from swarm.wire.registry import OPERATORS, At, wire_message


@frozen
class RunStarted:
    """The job after the request, and the number that the run has or will get."""

    service: Service
    number: int


@wire_message("control.run.start", to="control", at=At.LEADER, roles=OPERATORS)
@frozen
class StartRun(Request[RunStarted]):
    """Start a run of a job now. PRECONDITION: another one goes on, and the job's schedule lets no second one begin."""

    who: str
