"""Decides what a release waits for before it applies its first step: new images, and jobs that are still running. Pure.

Each new image is pulled once, on a node that can run it. The request travels with a running task of the stack (see
`plan/services/prefetch.py`). If no such task exists, the image is not pulled in advance, and each service's own update
still stops no task before its successor's image is available.
"""

from __future__ import annotations

from collections.abc import Iterator

from attrs import define, evolve, field

from swarm.model.changes import Change
from swarm.model.hidden import get_registry_auth
from swarm.model.ids import NodeId, TaskId
from swarm.model.objects import Task
from swarm.model.prefetch import PrefetchState
from swarm.model.specs import ContainerSpec, Global, GlobalJob, Replicated, ServiceSpec, TaskSpec
from swarm.model.specs.services import get_image
from swarm.model.stacks import Release, StackDeclaration, StepStage, StepVerb
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.volumes.inventory import DataChoice
from swarm.plan.scheduler.explain import explain_spec_placement
from swarm.plan.scheduler.filters import find_static_failure
from swarm.plan.scheduler.requirements import build_requirements
from swarm.plan.services.prefetch import can_prefetch, find_unanswered_request, get_prefetch_result, request_prefetch
from swarm.plan.stacks.jobs import is_job_executing, is_unscheduled_job
from swarm.plan.stacks.monitor import StepFailure
from swarm.plan.volumes.major_versions import find_version_conflict

PREPARE_TIMEOUT_S = 900.0
"""Seconds after which a release that still waits for an image or a running job fails, unless its own timeout is longer."""
CARRIER_CANDIDATES_MAX = 200
"""The maximum number of running tasks of each service that are considered for carrying a request."""


def list_new_images(view: StoreView, declaration: StackDeclaration) -> dict[str, ServiceSpec]:
    """Return each image that a service does not run yet, with the first spec that will run it, reduced to its image
    and placement."""
    images: dict[str, ServiceSpec] = {}
    for spec in declaration.services:
        service, image = view.get_service_by_name(spec.name), get_image(spec)
        if image and spec.mode != Replicated(0) and (service is None or get_image(service.spec) != image):
            # Nodes may become able to serve the networks, ports and volumes only once the release has created them.
            runtime = ContainerSpec(image, registry_auth=get_registry_auth(spec))
            images.setdefault(
                image, evolve(spec, task=TaskSpec(runtime, placement=spec.task.placement), ports=(), routes=())
            )
    return images


def find_executing_job(view: StoreView, release: Release) -> str:
    """Return the name of an awaited job that is executing and that the release could interrupt, or an empty string.

    A migration that is stopped halfway may leave its database in a state that no version expects.
    """
    steps = [step for step in release.steps if step.stage is StepStage.JOBS]
    if all(step.verb is StepVerb.WAIT for step in steps):
        return ""  # The jobs stage changes nothing, and waits for the job by itself, however long that takes.
    for step in steps:
        job = view.get_service_by_name(step.name)
        if job is not None and is_unscheduled_job(job.spec) and is_job_executing(view, job):
            return step.name
    return ""


@define
class ImagePulls:
    """The progress of a release's pulls. It is not stored; a new leader finds the pending requests or repeats them."""

    settled: set[str] = field(factory=set)
    """The images that have been pulled, or that cannot be pulled in advance."""
    carriers: dict[str, TaskId] = field(factory=dict)
    """The task that carries the request for each image that is being pulled."""
    pending: list[str] = field(factory=list)
    """The images that are being pulled, or that wait for a free carrier."""

    def advance(self, view: StoreView, release: Release, declaration: StackDeclaration) -> list[Change] | StepFailure:
        """Read the nodes' answers, and return the requests to make next. All pulls are done once `pending` is empty."""
        requests: list[Change] = []
        pending = {
            image: spec for image, spec in list_new_images(view, declaration).items() if image not in self.settled
        }
        request_ids = {
            spec.name: f"release {release.id} {release.created_at} {spec.name}" for spec in declaration.services
        }
        self.carriers = {image: id for image, id in self.carriers.items() if image in pending}
        for image, spec in pending.items():
            task = view.task(self.carriers.pop(image, TaskId("")))
            result = None if task is None else get_prefetch_result(view, task, spec, request_ids[spec.name])
            if task is None or result is None:
                continue
            if result.state is PrefetchState.FAILED:
                node = format_node_name(view, task.node_id)
                return StepFailure(f"{spec.name} cannot get image {image} on node {node}: {result.error}", spec.name)
            if failure := _find_incompatible_service(view, release, declaration, image, result.postgresql_version):
                return failure
            if result.state is PrefetchState.PULLED:
                self.settled.add(image)
            elif can_prefetch(view, task, spec):
                self.carriers[image] = task.id
        for image, spec in pending.items():
            if image in self.settled or image in self.carriers:
                continue
            if reason := _explain_missing_node(view, spec):
                return StepFailure(f"no node can run the new version of {spec.name}: {reason}", spec.name)
            candidates = (
                task for task in _iter_running_tasks(view, release.stack, spec) if can_prefetch(view, task, spec)
            )
            is_possible = False
            for task in candidates:
                is_possible = True
                # A task carries one request at a time, and a rolling update may be using it.
                if task.id not in self.carriers.values() and _is_free(task, request_ids[spec.name]):
                    self.carriers[image] = task.id
                    requests.append(request_prefetch(task, spec, request_ids[spec.name]))
                    break
            if not is_possible:
                self.settled.add(image)
        self.pending = [image for image in pending if image not in self.settled]
        return requests


def _find_incompatible_service(
    view: StoreView, release: Release, declaration: StackDeclaration, image: str, version: str
) -> StepFailure | None:
    for spec in declaration.services:
        is_checked = get_image(spec) == image and release.data_choice is DataChoice.KEEP
        if is_checked and (conflict := find_version_conflict(view, spec, version)):
            return StepFailure(conflict, spec.name)
    return None


def predict_pulling_nodes(view: StoreView, declaration: StackDeclaration) -> dict[str, NodeId]:
    """Return the node on which a release would pull each new image, for the images where that is certain."""
    pulls, nodes = ImagePulls(), {}
    pulls.advance(view, Release(declaration.name, 0), declaration)
    for image, spec in list_new_images(view, declaration).items():
        if (carrier := view.task(pulls.carriers.get(image, TaskId("")))) is not None:
            nodes[image] = carrier.node_id
        elif image in pulls.pending:  # it goes to whichever task is free first
            tasks = _iter_running_tasks(view, declaration.name, spec)
            if len(possible := {task.node_id for task in tasks if can_prefetch(view, task, spec)}) == 1:
                nodes[image] = possible.pop()
    return nodes


def _is_free(task: Task, request_id: str) -> bool:
    unanswered = find_unanswered_request(task)
    return unanswered is None or unanswered.id == request_id


def _iter_running_tasks(view: StoreView, stack: str, spec: ServiceSpec) -> Iterator[Task]:
    """Yield running tasks of the stack, starting with those of the service itself, whose nodes will need the image."""
    for service in sorted(view.stacks.list_services(stack), key=lambda service: service.spec.name != spec.name):
        running = (task for task in view.tasks_of_service(service.id) if task.is_up)
        yield from (task for task, _ in zip(running, range(CARRIER_CANDIDATES_MAX), strict=False))


def _explain_missing_node(view: StoreView, spec: ServiceSpec) -> str:
    """Return why no node can run a service that needs one now, whatever their load. Otherwise return an empty string."""
    if isinstance(spec.mode, Global | GlobalJob) or spec.schedule is not None:
        return ""
    requirements = build_requirements(spec, view.networks, view.images, view.files, view.gpus)
    if any(find_static_failure(requirements, node) is None for node in view.nodes()):
        return ""
    closest = explain_spec_placement(view, spec).nodes[:1]
    reasons = [f"{node.hostname}: {obstacle.text}" for node in closest for obstacle in node.obstacles]
    return "; ".join(reasons) or "the cluster has no suitable node"
