"""Keeps a release from overlapping two writers that no single version of the stack has together. Pure.

In a handover, one service stops writing to a directory and another one starts, as when a service is renamed. The old
writer's step comes first, and the new writer's step waits until the old tasks have ended. This does not depend on the
directory's content, so it also protects data that no node recognizes. Only `writers: many` turns it off.
"""

from __future__ import annotations

from collections.abc import Collection, Container, Mapping, Sequence

from attrs import evolve

from swarm.classes import frozen
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import Task
from swarm.model.specs import ServiceSpec
from swarm.model.stacks import ReleaseStep, StackDeclaration, StepVerb
from swarm.model.states import Writers
from swarm.model.store.view import StoreView
from swarm.model.volumes.data_paths import DataPath, count_concurrent_tasks_max, list_written_paths
from swarm.plan.volumes.writer_checks import find_competing_servers

_STARTING_VERBS = (StepVerb.CREATE, StepVerb.UPDATE)


@frozen
class Handover:
    """A directory that passes from one service to another."""

    old_writer: str
    new_writer: str
    path: DataPath


def find_handovers(before: Mapping[str, ServiceSpec], after: Mapping[str, ServiceSpec]) -> list[Handover]:
    """Return the handovers between two versions of a stack, each of which maps service names to specs."""
    released = [(name, path) for name, spec in before.items() for path in _subtract_paths(spec, after.get(name))]
    return [
        Handover(old_writer, name, path)
        for name, spec in (after.items() if released else ())
        for path in _subtract_paths(spec, before.get(name))
        for old_writer, old_path in released
        if _is_contested(path, old_path)
    ]


def find_overdue_handovers(view: StoreView, spec: ServiceSpec) -> list[Handover]:
    """Return a handover for each other service that runs the same database server on the same directory as `spec`.

    A node starts only one of the two, so `--prune` must remove the other service before it waits for `spec`.
    """
    return [Handover(name, spec.name, path) for name, path in find_competing_servers(view, spec)]


def _subtract_paths(spec: ServiceSpec | None, other: ServiceSpec | None) -> list[DataPath]:
    """Return the directories that tasks of `spec` write to, and tasks of `other` do not."""
    paths, others = (list_written_paths(it) if it and count_concurrent_tasks_max(it) else [] for it in (spec, other))
    return [path for path in paths if not path.is_private and not any(map(path.overlaps, others))]


def _is_contested(path: DataPath, other: DataPath) -> bool:
    return path.overlaps(other) and path.combine_writers(other) is not Writers.MANY


def order_removals(
    steps: Sequence[ReleaseStep], handovers: Collection[Handover], urgent_names: Container[str]
) -> list[ReleaseStep]:
    """Return the steps with the removal of each old writer directly before its first successor, so that it serves for as
    long as possible. The services in `urgent_names` free a port that other steps need, and do not wait within the stage.
    """
    ordered = list(steps)
    verbs = (*_STARTING_VERBS, StepVerb.WAIT)
    starts = {it.name: index for index, it in enumerate(steps) if it.kind == "service" and it.verb in verbs}
    handovers = [handover for handover in handovers if handover.new_writer in starts]
    for index, step in enumerate(steps):
        is_removal = step.kind == "service" and step.verb is StepVerb.REMOVE
        own = {starts[it.new_writer]: it for it in handovers if it.old_writer == step.name} if is_removal else {}
        if not own:
            continue
        text = f"{step.text}; it stops before {own[min(own)].new_writer} starts on {own[min(own)].path}"
        successors = [*own, starts[step.name]] if step.name in starts else [*own]
        stage, first = min((steps[other].stage, other) for other in successors)
        after = () if step.name in urgent_names else steps[first].after
        ordered[index] = evolve(step, text=text, stage=stage, after=after)
        for other in successors:
            if steps[other].stage is stage:
                ordered[other] = evolve(ordered[other], after=tuple(sorted({index, *ordered[other].after})))
    return ordered


def find_old_writer(view: StoreView, declaration: StackDeclaration, step: ReleaseStep) -> tuple[Task, Handover] | None:
    """Return a task that must end before this step is applied, because it still writes to a directory that its service
    has given up. Tasks on unreachable nodes are not waited for.
    """
    if step.kind != "service" or step.verb not in _STARTING_VERBS:
        return None
    stored = view.get_service_by_name(step.name)
    declared = next((spec for spec in declaration.services if spec.name == step.name), None)
    gained = _subtract_paths(declared, stored.spec if stored else None)
    for id in sorted(view.list_services_with_tasks()) if gained else ():
        service = view.service(id)
        handovers = {
            revision.number: Handover(revision.spec.name, step.name, path)
            for revision in view.revisions_of(id)
            if revision.spec.labels.get(STACK_LABEL) == declaration.name and (stored is None or id != stored.id)
            for old_path in _subtract_paths(revision.spec, service.spec if service else None)
            for path in gained
            if _is_contested(path, old_path)
        }
        for task in view.tasks_of_service(id) if handovers else ():
            node = view.node(task.node_id) if task.is_on_node and task.revision in handovers else None
            if node is not None and not node.status.state.is_unreachable:
                return task, handovers[task.revision]
    return None
