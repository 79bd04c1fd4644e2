"""Decides which rollback targets `swarm image prune --keep N` gives up. Pure.

A node never deletes the last replica of a rollback target by itself: it cannot know whether the space would suffice
for an upload, and a build may be impossible to repeat. So an operator chooses how many earlier versions stay. Whatever
the number, these images stay too:

- the images of a service's current and previous revisions, of a running release, and of each unfinished task;
- in each slot, the image of the last ready task that had a different image, because a failed update returns to it;
- the images of a stack's last successful release, because a failed release returns to them.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from swarm.model.ids import NodeId, TaskId
from swarm.model.objects import Service, Task
from swarm.model.specs import ServiceSpec
from swarm.model.specs.services import get_image, is_job
from swarm.model.stacks import Release, ReleaseResult
from swarm.model.states import TaskState
from swarm.model.store.view import StoreView
from swarm.plan.images.needs import normalize_image_reference


def find_kept_references(view: StoreView, earlier_versions: int) -> set[str]:
    """Return the normalized references of the images that stay if each service and each stack keeps its current
    version and this many earlier ones. Revisions or releases with the same images count as one version.
    """
    kept = _collect_references(view.spec_of(task) for task in view.tasks() if task.status.state <= TaskState.RUNNING)
    for service in view.services():
        revisions = view.revisions_of(service.id)
        kept |= _collect_references(it.spec for it in revisions if it.number in (service.revision, service.previous))
        kept |= _collect_references(map(view.spec_of, _find_last_ready_tasks(view, service)))
        kept |= _merge_newest([_collect_references([it.spec]) for it in revisions], 1 + earlier_versions)
    for stack in view.stacks.all():
        releases = view.stacks.list_releases(stack.name)
        snapshots = [it for it in releases if it.result is ReleaseResult.SUCCEEDED and it.parts]
        kept |= _merge_newest([_collect_references(_iter_specs(view, it)) for it in snapshots], 1 + earlier_versions)
        kept |= _collect_references(spec for it in releases if it.is_running for spec in _iter_specs(view, it))
    return kept


def list_obsolete_tasks(view: StoreView, node_id: NodeId, kept: set[str]) -> list[TaskId]:
    """Return the node's finished tasks whose containers hold an image that is not among the `kept` references."""
    finished = [task for task in view.tasks_of_node(node_id) if task.status.state > TaskState.RUNNING]
    return sorted(task.id for task in finished if _collect_references([view.spec_of(task)]) - kept)


def _collect_references(specs: Iterable[ServiceSpec | None]) -> set[str]:
    return {normalize_image_reference(image) for spec in specs if spec is not None and (image := get_image(spec))}


def _merge_newest(versions: list[set[str]], count: int) -> set[str]:
    """Return the images of the newest `count` versions. Versions with the same images count as one."""
    distinct = list(dict.fromkeys(map(frozenset, reversed(versions))))
    return set[str]().union(*distinct[:count])


def _find_last_ready_tasks(view: StoreView, service: Service) -> Iterable[Task]:
    """Return each slot's last ready task among those whose image differs from the service's.

    Tasks with the current image are skipped, because their update may still fail.
    """
    tasks = () if is_job(service.spec) else view.tasks_of_service(service.id)
    current = _collect_references([service.spec])
    earlier = (task for task in tasks if _collect_references([view.spec_of(task)]) != current)
    ready = sorted((task for task in earlier if task.status.was_ready), key=lambda task: task.created_at)
    return {task.slot or task.node_id: task for task in ready}.values()


def _iter_specs(view: StoreView, release: Release) -> Iterator[ServiceSpec]:
    for part in filter(None, map(view.stacks.get_part, release.parts)):
        yield from part.content.services
