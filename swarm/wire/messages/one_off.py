"""Messages that create and remove one-off tasks. A client starts such a task with `RunExec`; see `exec.py`."""

from __future__ import annotations

from attrs import field

from swarm.classes import frozen
from swarm.model.features import Feature, since, ungated
from swarm.model.ids import TaskId
from swarm.model.restrictions import Unrestricted
from swarm.model.users import UserRole
from swarm.runtime.message import Request
from swarm.wire.audit_rules import audited, describe_change
from swarm.wire.permissions import Check, allow
from swarm.wire.registry import MANAGERS, OPERATORS, At, wire_message


@wire_message("one-off.create", to="control", at=At.LEADER, roles=MANAGERS)
@frozen
class CreateOneOffTask(Request[None]):
    """Create a one-off task for a client of the calling manager. The manager chooses the ID, so a retry is harmless."""

    task_id: TaskId
    service: str
    slot: str = ""
    text: str = ""
    """The command as it is shown to other users."""
    person: str = ""
    """The name of the user. Empty for an operator of the calling node."""
    is_detached: bool = field(default=False, metadata=since(Feature.DETACHED_RUNS))
    credential: str = field(default="", metadata=ungated("it is then not recorded"))
    """See `OneOff.credential`."""


@wire_message("one-off.lease", to="control", at=At.LEADER, roles=MANAGERS)
@frozen
class UpdateOneOffLease(Request[None]):
    """Renew the lease of a one-off task whose client is still connected, or release it, which removes the task."""

    task_id: TaskId
    is_released: bool = False


@wire_message("one-off.remove", to="control", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.DEPLOYER, Check.TASK_OWNER)
@audited(lambda m: describe_change("task.remove", m.who))
@frozen
class RemoveOneOffTask(Request[TaskId]):
    """Stop and remove a one-off task, whoever started it, and reply with its ID. Fails with PRECONDITION for a replica."""

    who: Unrestricted[str]
