"""Decides what an agent may report about its tasks and its node, and which secrets and configs it may read. Pure.

The reports of all agents share proposals, and every manager stores them. A text of several megabytes would make the
store reject the whole proposal, including the other agents' reports, on every retry. So long texts are truncated, since
users read only the beginning. Anything else that is too large is rejected, which affects only its sender.

A node may read the secrets and configs that the specs of its own tasks reference, until those tasks finish.
"""

from __future__ import annotations

from attrs import evolve

from swarm.model.codec.plain import dumps
from swarm.model.features import Feature
from swarm.model.ids import NodeId
from swarm.model.objects import ClusterFile, Task, TaskStatus
from swarm.model.specs import ContainerSpec, NodeDescription
from swarm.model.states import TaskState
from swarm.model.store.view import StoreView
from swarm.model.templates.files import are_basic_file_templates
from swarm.plan.images.access import find_local_image_refusal, list_offered_image_names
from swarm.plan.images.needs import extract_digest
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.dispatcher import AuthorizeLocalImage, FileContent, GetFile
from swarm.wire.mux.frames import truncate_text

STATUS_TEXT_LENGTH_MAX = 4096
"""The maximum number of characters in a task status's message or error. The limit is about forty lines, whereas the
engine's longest errors are about ten lines.
"""
STATUS_BYTES_MAX = 64 * 1024
"""The maximum size of an encoded task status. The limit leaves room for a full-length message and error in any writing
system, plus a thousand ports.
"""
DESCRIPTION_BYTES_MAX = 64 * 1024
"""The maximum size of an encoded node description. A typical description takes about 1 KiB, or more if the engine has
many labels and plugins.
"""


def is_new_status(task: Task | None, node_id: NodeId, status: TaskStatus) -> bool:
    """Return True if the reported status must be written. `task` is the task as currently stored.

    Raise DENIED or INVALID if the node is not allowed to report this status.
    """
    if task is None or task.status.state < TaskState.ASSIGNED:
        return False  # The state was restored from an older backup, and the node will have to drop the task.
    if task.node_id != node_id:
        text = f"status report rejected: task {task.id} is not assigned to this node"
        raise SwarmError(ErrorCode.DENIED, text)
    if status.state <= TaskState.ASSIGNED or status.state is TaskState.REMOVE:
        raise SwarmError(ErrorCode.INVALID, f"an agent may not report the task state {status.state.name}")
    current = task.status
    if status.state is not current.state:
        return status.state > current.state
    # `applied_at` and `running_at` are set by the managers, not by the agent.
    return evolve(status, applied_at=current.applied_at, running_at=current.running_at) != current


def limit_status(status: TaskStatus) -> TaskStatus:
    """Return the status with its message and error truncated. Raise INVALID if it is still too large."""
    if len(status.message) > STATUS_TEXT_LENGTH_MAX or len(status.error) > STATUS_TEXT_LENGTH_MAX:
        status = evolve(status, message=truncate_status_text(status.message), error=truncate_status_text(status.error))
    if status.prefetch is not None and len(status.prefetch.error) > STATUS_TEXT_LENGTH_MAX:
        status = evolve(status, prefetch=evolve(status.prefetch, error=truncate_status_text(status.prefetch.error)))
    _check_size(dumps(status, TaskStatus), STATUS_BYTES_MAX, "the status of a task")
    return status


def truncate_status_text(text: str) -> str:
    """Truncate a text that a node reported to the length that the managers store."""
    return truncate_text(text, STATUS_TEXT_LENGTH_MAX)


def check_description(description: NodeDescription) -> None:
    """Raise INVALID if the node description is too large."""
    _check_size(dumps(description, NodeDescription), DESCRIPTION_BYTES_MAX, "the description of a node")


def _check_size(data: bytes, size_max: int, subject: str) -> None:
    if len(data) > size_max:
        raise SwarmError(ErrorCode.INVALID, f"{subject} is too large: {len(data)} bytes, but the limit is {size_max}")


def check_local_image(view: StoreView, node_id: NodeId, request: AuthorizeLocalImage) -> None:
    """Raise DENIED unless the node's task may run the local image named in the request."""
    task = view.task(request.task_id)
    spec = None if task is None or task.node_id != node_id else view.spec_of(task)
    if spec is None:
        raise SwarmError(ErrorCode.DENIED, f"task {request.task_id} is not assigned to this node")
    runtime = spec.task.runtime
    if spec.confinement is None or not isinstance(runtime, ContainerSpec):
        return
    # An older build has lost its tag to a newer one, so only the store still has its name.
    names = [*request.names, *list_offered_image_names(view, extract_digest(runtime.image))]
    refusal = find_local_image_refusal(view, spec.confinement.stacks, runtime.image, names)
    if refusal:
        raise SwarmError(ErrorCode.DENIED, refusal)


def get_permitted_file(view: StoreView, node_id: NodeId, request: GetFile) -> ClusterFile:
    """Return the version of the secret or config that the node requested. Raise DENIED or PRECONDITION as documented in
    `GetFile`.
    """
    file_label, task = f"{request.kind.value} {request.name}", view.task(request.task_id)
    if task is None or task.node_id != node_id:
        raise SwarmError(
            ErrorCode.DENIED, f"access to {file_label} denied: task {request.task_id} is not assigned to this node"
        )
    if task.status.state.is_terminal:
        raise SwarmError(ErrorCode.DENIED, f"access to {file_label} denied: task {task.id} has finished")
    spec = view.spec_of(task)
    key = (request.kind, request.name, request.number)
    uses = () if spec is None else spec.task.files
    use = next((use for use in uses if (use.kind, use.name, use.number) == key), None)
    if use is None:
        text = f"access to {file_label} denied: task {task.id} does not use version {request.number}"
        raise SwarmError(ErrorCode.DENIED, text)
    file = view.files.resolve_reference(use)
    if file is None:
        text = f"version {use.number} of {file_label} was removed; update the service so that its tasks use the latest version"
        raise SwarmError(ErrorCode.PRECONDITION, text)
    node = view.node(node_id)
    if file.template and (node is None or node.description.version < Feature.FILE_TEMPLATES):
        raise SwarmError(
            ErrorCode.PRECONDITION, f"{file_label} is a template, which this node's version of swarm cannot expand"
        )
    return file


def check_template_support(view: StoreView, request: GetFile, content: FileContent) -> None:
    """Raise PRECONDITION if the content is a template that the task's node would reject or misread.

    The scheduler avoids such nodes, but it cannot see a secret driver's content, and an older leader may have assigned
    the task.
    """
    task = view.task(request.task_id)
    node = view.node(task.node_id) if task is not None and task.node_id else None
    if not content.template or task is None or node is None or node.description.version >= Feature.GO_TEMPLATES:
        return
    spec = view.spec_of(task)
    if spec is not None and not are_basic_file_templates(spec, [content.data]):
        raise SwarmError(
            ErrorCode.PRECONDITION,
            f"{request.kind.value} {request.name} is a template that this node's version of swarm cannot expand; "
            "upgrade the node",
        )
