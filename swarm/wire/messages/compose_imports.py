"""The requests of `swarm import compose`. The leader passes each on to nodes. They are for admins only, because they read
the nodes' files and the environment of containers that the cluster does not manage.
"""

from __future__ import annotations

from swarm.classes import frozen
from swarm.model.compose_projects import ComposeProject, HostPath, ImportStep, StepStatus
from swarm.model.ids import NodeId
from swarm.runtime.message import Request
from swarm.wire.audit_rules import audited, describe_access, describe_host_change
from swarm.wire.registry import MANAGERS, OPERATORS, At, Lane, wire_message


@frozen
class ProjectSearch:
    """The projects of one name, and the nodes that could not be searched."""

    projects: tuple[ComposeProject, ...]
    unsearched: tuple[str, ...] = ()
    """For each such node, its name and the reason."""


@wire_message("compose.find", to="control", at=At.LEADER, roles=OPERATORS, lane=Lane.BULK)
@audited(lambda m: describe_access("stack.inspect-compose", m.name))
@frozen
class FindComposeProject(Request[ProjectSearch]):
    """Ask all nodes, or only the named one, for a Compose project."""

    name: str
    node: str = ""


@wire_message("compose.read", to="control", at=At.LEADER, roles=OPERATORS, lane=Lane.BULK)
@audited(lambda m: describe_access("node.read-path", m.node_id, detail=m.path))
@frozen
class ReadProjectPath(Request[HostPath]):
    """Describe a path on a node. With `wants_files`, return its files instead of measuring it."""

    node_id: NodeId
    path: str
    wants_files: bool = False


@wire_message("compose.step", to="control", at=At.LEADER, roles=OPERATORS)
@audited(
    lambda m: describe_host_change("stack.import", m.step.project, detail=m.step.action, is_dry_run=m.is_follow_up)
)
@frozen
class RunImportStep(Request[StepStatus]):
    """Start a step on a node, and return its state after a short wait. Repeat the request until the step is done.

    The leader makes a finished copy the data of its volume.
    """

    node_id: NodeId
    step: ImportStep
    is_follow_up: bool = False
    """Whether only to ask about a running step. If the node no longer runs it, the request fails with OUT_OF_DATE."""


@wire_message("compose.find_there", to="carrier", at=At.NODE, roles=MANAGERS, lane=Lane.BULK)
@frozen
class FindProjectOnNode(Request[ProjectSearch]):
    """Ask a node for a Compose project."""

    name: str


@wire_message("compose.read_there", to="carrier", at=At.NODE, roles=MANAGERS, lane=Lane.BULK)
@frozen
class ReadPathOnNode(Request[HostPath]):
    """The node's part of `ReadProjectPath`."""

    path: str
    wants_files: bool = False


@wire_message("compose.step_there", to="carrier", at=At.NODE, roles=MANAGERS)
@frozen
class RunStepOnNode(Request[StepStatus]):
    """The node's part of `RunImportStep`."""

    step: ImportStep
    is_follow_up: bool = False
