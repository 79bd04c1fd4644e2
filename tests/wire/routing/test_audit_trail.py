"""Tests the delivery of audit records to a leader that is unavailable, runs an older version, or replies slowly."""

from __future__ import annotations

from typing import Any

import pytest
import trio
from attrs import define, field

from swarm.model.ids import Instant, NodeId
from swarm.plan.audit.backlog import BACKLOG_RECORDS_MAX
from swarm.ports.entropy import SeededEntropy
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.ref import Caller
from swarm.wire.audit_rules import AuditOperation, describe_access
from swarm.wire.messages.audit import SubmitRecords
from swarm.wire.routing.audit_trail import AuditTrail
from swarm.wire.routing.router import open_router

ANNA = Caller("anna", "person", "cluster", "10.0.0.7:5000")
OPERATOR = Caller("", "local", "", "the local socket", login_name="bob")
EXEC = describe_access("task.exec", "web")


@define
class Leader:
    """A fake leader that fails every request with `error` while that is set."""

    error: ErrorCode | None = None
    requests: list[SubmitRecords] = field(factory=list)

    async def ask(self, request: SubmitRecords, *, timeout_s: float) -> None:
        self.requests.append(request)
        await trio.sleep(0.01)
        if self.error is not None:
            raise SwarmError(self.error, "no")


def connect(trail: AuditTrail, leader: Any) -> AuditTrail:
    trail.connect(NodeId("node"), lambda: Instant(trio.current_time()), lambda: leader)
    return trail


async def test_record_includes_local_operators_username(nursery: trio.Nursery, autojump_clock: object) -> None:
    leader = Leader()
    await connect(AuditTrail(nursery), leader).record_first(OPERATOR, EXEC)
    [record] = leader.requests[0].records
    assert (record.author, record.source) == ("bob@node", "the local socket")
    await trio.sleep(2)
    assert not nursery.child_tasks  # an idle node has no task or timer for the log


@pytest.mark.parametrize(("error", "retries"), [(ErrorCode.TIMEOUT, [False, True]), (ErrorCode.INVALID, [False])])
async def test_batch_is_retried_unless_leader_runs_older_version(
    nursery: trio.Nursery, autojump_clock: object, error: ErrorCode, retries: list[bool]
) -> None:
    leader = Leader(error)
    await connect(AuditTrail(nursery), leader).record_first(ANNA, EXEC)
    leader.error = None
    await trio.sleep(60)
    assert [request.is_retry for request in leader.requests] == retries


async def test_user_cannot_exec_unrecorded_by_filling_the_backlog(
    nursery: trio.Nursery, autojump_clock: object
) -> None:
    trail = connect(AuditTrail(nursery), Leader(ErrorCode.UNAVAILABLE))
    for number in range(BACKLOG_RECORDS_MAX + 1):
        await trail.record_first(ANNA, describe_access("task.exec", f"web.{number}"))
    with pytest.raises(SwarmError, match="too many of your requests"):
        await trail.record_first(ANNA, EXEC)
    await trail.record_first(OPERATOR, EXEC)


async def test_flood_of_refusals_does_not_delay_an_exec(nursery: trio.Nursery, autojump_clock: object) -> None:
    leader = Leader()
    trail = connect(AuditTrail(nursery), leader)
    for number in range(1000):
        trail.record_refusal(Caller(f"u{number}", "person"), AuditOperation("x"), SwarmError(ErrorCode.DENIED, "no"))
    await trio.sleep(0.1)
    await trail.record_first(ANNA, EXEC)
    assert len(leader.requests) == 2 and leader.requests[1].records[0].action == "task.exec"


async def test_recording_after_node_shutdown_is_not_an_error() -> None:
    async with open_router(SeededEntropy("audit")) as router:
        connect(router.audit, Leader())
    await router.audit.record_first(OPERATOR, EXEC)
    router.audit.record_later(OPERATOR, EXEC)
