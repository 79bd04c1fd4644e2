"""Requests about job runs."""

from __future__ import annotations

from swarm.classes import frozen
from swarm.model.objects import Service
from swarm.model.restrictions import Unrestricted
from swarm.model.users import UserRole
from swarm.model.visibility import Shown
from swarm.runtime.message import Request
from swarm.wire.audit_rules import audited, describe_change
from swarm.wire.permissions import Check, allow
from swarm.wire.registry import OPERATORS, At, wire_message


@frozen
class StartJobRunResult:
    """The result of `StartJobRun`: the updated job, and the run number that has been or will be assigned to the new run."""

    service: Shown[Service]
    number: Shown[int]


@wire_message("control.run.start", to="control", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.DEPLOYER, Check.SERVICE_OWNER)
@audited(lambda m: describe_change("service.run", m.who))
@frozen
class StartJobRun(Request[StartJobRunResult]):
    """Start a job run now. Fails with PRECONDITION if another run is active and the job's schedule forbids concurrent runs."""

    who: Unrestricted[str]
