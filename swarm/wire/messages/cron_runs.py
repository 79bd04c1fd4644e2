"""Requests about job runs."""

from __future__ import annotations

from swarm.classes import frozen
from swarm.model.objects import Service
from swarm.runtime.message import Request
from swarm.wire.registry import OPERATORS, At, wire_message


@frozen
class StartJobRunResult:
    """The result of `StartJobRun`: the updated job, and the run number that has been or will be assigned to the new run."""

    service: Service
    number: int


@wire_message("control.run.start", to="control", at=At.LEADER, roles=OPERATORS)
@frozen
class StartJobRun(Request[StartJobRunResult]):
    """Start a job run now. Fails with PRECONDITION if another run is active and the job's schedule forbids concurrent runs."""

    who: str
