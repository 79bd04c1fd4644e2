"""Decides whether a user may create a revision, and which confinement it records.

The rules for a deployer without host privileges:

1. The revision needs nothing that the service's current revision does not have already, except objects of their stacks.
2. If the revision has root-equivalent privileges, nothing may change that decides what its tasks run or who reaches them.
"""

from __future__ import annotations

from attrs import evolve

from swarm.model.access.privileges import ROOT_EQUIVALENT, Privilege, Requirement
from swarm.model.access.table import MOUNT_OPTION, find_privileges
from swarm.model.canonical_form import canonical
from swarm.model.specs import Confinement, ContainerSpec, Measure, ServiceSpec
from swarm.model.store.view import StoreView
from swarm.model.users import Access, Person, find_owning_stack
from swarm.plan.access.requirements import (
    drop_permitted,
    find_new_requirements,
    find_requirements,
    get_sidecar_target,
    has_same_image,
)


def find_refusals(view: StoreView, person: Person, spec: ServiceSpec, former: ServiceSpec | None) -> list[Requirement]:
    """Return the requirements that keep a user from replacing `former` with `spec`. Both must be valid."""
    if new := find_new_requirements(view, person, spec, former):
        return new
    privileges = find_root_access(view, person, spec)
    return privileges if privileges and former is not None and _changes_tasks(view, spec, former) else []


def find_root_access(view: StoreView, person: Person, spec: ServiceSpec) -> list[Requirement]:
    """Return the root-equivalent privileges that a service has and the user lacks."""
    return [one for one in drop_permitted(person, find_requirements(view, person, spec)) if one.is_root_equivalent]


def _changes_tasks(view: StoreView, spec: ServiceSpec, former: ServiceSpec) -> bool:
    new, old = canonical(spec), canonical(former)
    return (
        new.task != old.task
        or not set(new.ports) <= set(old.ports)
        or not _find_probes(new) <= _find_probes(old)
        or (new.labels != old.labels and _may_read_labels(view, spec))
    )


def _find_probes(spec: ServiceSpec) -> set[tuple[Measure, str]]:
    """Return the commands that the autoscaler runs in the tasks, and the URLs that it requests."""
    metrics = spec.autoscale.metrics if spec.autoscale is not None else ()
    return {(metric.measure, metric.source) for metric in metrics if metric.source}


def _may_read_labels(view: StoreView, spec: ServiceSpec) -> bool:
    """Return whether a placeholder could carry the service's labels into its tasks."""
    files = (view.files.used(use) for use in spec.task.files)
    # The repr contains every string of the runtime, including those of fields that gain placeholders later.
    return "{{" in repr(spec.task.runtime) or any(file is not None and file.template for file in files)


def choose_confinement(
    view: StoreView, author: Person | None, spec: ServiceSpec, former: ServiceSpec | None
) -> Confinement | None:
    """Return the confinement of a revision that was authorized. `author` is None for an operator on a node.

    A confined service stays confined when an admin changes it, apart from what the admin's spec asks for. Otherwise a
    routine restart would activate whatever its deployer had prepared.
    """
    if not isinstance(spec.task.runtime, ContainerSpec):
        return None
    is_restricted = author is not None and author.access is Access.DEPLOYER and not author.has_power
    if former is not None and former.confinement is spec.confinement is None and former.task == spec.task:
        return None  # whoever scales a service does not become the author of its tasks
    if author is not None and is_restricted:
        stack = find_owning_stack(author, spec.name)
        others = sorted({other.casefold() for other in author.stacks} - {stack})
        base = Confinement(stack, tuple(others), capped=author.capped_resources)
    elif former is None or (inherited := spec.confinement or former.confinement) is None:
        return None
    else:
        base = inherited
    required = find_requirements(view, Person("", Access.DEPLOYER, base.stacks), spec)
    granted = {one.privilege for one in required if one.privilege is not None}
    if former is not None and former.confinement is not None and get_sidecar_target(spec) == get_sidecar_target(former):
        # What a sidecar's target has gained since was never granted to the sidecar, so the node must go on refusing it.
        granted &= {*find_privileges(spec), *former.confinement.granted, *(granted - ROOT_EQUIVALENT)}
    if any(one.privilege is None and one.option == MOUNT_OPTION for one in required):
        granted.add(Privilege.FOREIGN_VOLUMES)
    if former is not None and _is_image_granted(spec, former, by_admin=not is_restricted):
        granted.add(Privilege.CHOSEN_IMAGE)
    return evolve(base, granted=tuple(sorted(map(str, granted))))


def _is_image_granted(spec: ServiceSpec, former: ServiceSpec, *, by_admin: bool) -> bool:
    if not has_same_image(spec, former):
        return by_admin
    return former.confinement is None or Privilege.CHOSEN_IMAGE in former.confinement.granted
