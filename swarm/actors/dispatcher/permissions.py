"""Decides what an agent may report about its tasks and its machine, and which secrets and configs it may read. Pure.

Reports of all agents share proposals, and every manager stores them. The store would refuse a text of megabytes
together with the reports of all other agents, again and again. So long texts are cut, since users read their beginning.
Anything else that is too large is refused to its sender alone.

A node may read the secrets and configs that the specs of its own tasks name, while the tasks live.
"""

from __future__ import annotations

from attrs import evolve

from swarm.model.codec.plain import dumps
from swarm.model.ids import NodeId
from swarm.model.objects import ClusterFile, Task, TaskStatus
from swarm.model.specs import ContainerSpec, NodeDescription
from swarm.model.states import TaskState
from swarm.model.store.view import StoreView
from swarm.model.versions import FILE_TEMPLATES
from swarm.plan.images.access import find_local_refusal, list_offered_names
from swarm.plan.images.needs import digest_in
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.dispatcher import AuthorizeLocalImage, GetFile
from swarm.wire.mux.frames import cut

TEXT_MAX = 4096
"""Characters of a status's message and error. That is about forty lines, and an engine's longest errors have ten."""
STATUS_BYTES_MAX = 64 * 1024
"""Bytes of a whole status: enough for both texts in any script, and a thousand ports."""
DESCRIPTION_BYTES_MAX = 64 * 1024
"""Bytes of a machine's description. It takes about 1 KiB, or more with many engine labels and plugins."""


def is_news(task: Task | None, node_id: NodeId, status: TaskStatus) -> bool:
    """Whether the report has to be written; `task` is the stored one. DENIED or INVALID when the node may not report
    this."""
    if task is None or task.status.state < TaskState.ASSIGNED:
        return False  # the state was restored from an older backup: the node has to drop the task
    if task.node_id != node_id:
        text = f"task {task.id} is not a task of this node; the whole report is refused"
        raise SwarmError(ErrorCode.DENIED, text)
    if status.state <= TaskState.ASSIGNED or status.state is TaskState.REMOVE:
        raise SwarmError(ErrorCode.INVALID, f"{status.state.name} is not a status that an agent may report")
    known = task.status
    if status.state is not known.state:
        return status.state > known.state
    # `applied_at` and `running_at` are set by the managers, not by the agent.
    return evolve(status, applied_at=known.applied_at, running_at=known.running_at) != known


def bounded(status: TaskStatus) -> TaskStatus:
    """The status with its texts cut to the limit. INVALID when it is still too large."""
    if len(status.message) > TEXT_MAX or len(status.error) > TEXT_MAX:
        status = evolve(status, message=bounded_text(status.message), error=bounded_text(status.error))
    _check(dumps(status, TaskStatus), STATUS_BYTES_MAX, "the status of a task")
    return status


def bounded_text(text: str) -> str:
    """What managers keep of a text that a node reports."""
    return cut(text, TEXT_MAX)


def check_description(description: NodeDescription) -> None:
    """Raise INVALID when the description is too large."""
    _check(dumps(description, NodeDescription), DESCRIPTION_BYTES_MAX, "the description of a node")


def _check(data: bytes, most: int, what: str) -> None:
    if len(data) > most:
        raise SwarmError(ErrorCode.INVALID, f"{what} has {len(data)} bytes; managers keep {most} at most")


def check_local_image(view: StoreView, node_id: NodeId, request: AuthorizeLocalImage) -> None:
    """Raise DENIED unless the node's task may run the local image that has the requested names."""
    task = view.task(request.task_id)
    spec = None if task is None or task.node_id != node_id else view.spec_of(task)
    if spec is None:
        raise SwarmError(ErrorCode.DENIED, f"task {request.task_id} is not a task of this node")
    runtime = spec.task.runtime
    if spec.confinement is None or not isinstance(runtime, ContainerSpec):
        return
    # An older build has lost its tag to a newer one, so only the store still has its name.
    names = [*request.names, *list_offered_names(view, digest_in(runtime.image))]
    refusal = find_local_refusal(view, spec.confinement.stacks, runtime.image, names)
    if refusal:
        raise SwarmError(ErrorCode.DENIED, refusal)


def file_for(view: StoreView, node_id: NodeId, request: GetFile) -> ClusterFile:
    """The version that this node asked for. DENIED and PRECONDITION as `GetFile` says."""
    what, task = f"{request.kind.value} {request.name}", view.task(request.task_id)
    if task is None or task.node_id != node_id:
        raise SwarmError(ErrorCode.DENIED, f"{what} is refused: task {request.task_id} is not a task of this node")
    if task.status.state.is_terminal:
        raise SwarmError(ErrorCode.DENIED, f"{what} is refused: task {task.id} is over")
    spec = view.spec_of(task)
    wanted = (request.kind, request.name, request.number)
    uses = () if spec is None else spec.task.files
    use = next((use for use in uses if (use.kind, use.name, use.number) == wanted), None)
    if use is None:
        text = f"{what} is refused: task {task.id} does not get version {request.number} of it"
        raise SwarmError(ErrorCode.DENIED, text)
    file = view.files.used(use)
    if file is None:
        text = f"version {use.number} of {what} was removed; update the service to have its tasks get the newest one"
        raise SwarmError(ErrorCode.PRECONDITION, text)
    node = view.node(node_id)
    if file.template and (node is None or node.description.version < FILE_TEMPLATES):
        raise SwarmError(
            ErrorCode.PRECONDITION, f"{what} is a template, which this node's version of swarm cannot expand"
        )
    return file
