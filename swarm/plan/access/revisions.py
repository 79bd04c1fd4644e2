"""Decides whether a user may create a service revision, and which restrictions (`Confinement`) apply to that revision.

The rules for a deployer without host privileges:

1. Apart from objects in the deployer's own stacks, the revision may require nothing that the current revision does not
   already have.
2. If the revision has root-equivalent privileges, it may change nothing that affects what its tasks run or who can
   reach them.
"""

from __future__ import annotations

from attrs import evolve

from swarm.model.access.privileges import ROOT_EQUIVALENT_PRIVILEGES, Privilege, Requirement
from swarm.model.access.table import MOUNT_OPTION, find_privileges
from swarm.model.canonical_form import canonicalize_spec
from swarm.model.labels import STACK_LABEL
from swarm.model.specs import Confinement, ContainerSpec, MetricKind, ServiceSpec
from swarm.model.store.view import StoreView
from swarm.model.users import User, UserRole, find_owning_stack, owns_stack
from swarm.plan.access.requirements import (
    drop_permitted_requirements,
    find_new_requirements,
    find_requirements,
    get_sidecar_target,
    has_same_image,
)
from swarm.plan.ownership import list_owned_stacks


def find_refused_requirements(
    view: StoreView, user: User, spec: ServiceSpec, old_spec: ServiceSpec | None
) -> list[Requirement]:
    """Return the requirements that keep a user from replacing `old_spec` with `spec`. Both specs must be valid."""
    if new := find_new_requirements(view, user, spec, old_spec):
        return new
    privileges = find_root_access(view, user, spec)
    return privileges if privileges and old_spec is not None and _does_update_affect_tasks(view, spec, old_spec) else []


def find_root_access(view: StoreView, user: User, spec: ServiceSpec) -> list[Requirement]:
    """Return the service's requirements that amount to root access on a node and that the user is not permitted to use."""
    return [
        requirement
        for requirement in drop_permitted_requirements(user, find_requirements(view, user, spec))
        if requirement.is_root_equivalent
    ]


def _does_update_affect_tasks(view: StoreView, spec: ServiceSpec, old_spec: ServiceSpec) -> bool:
    new, old = canonicalize_spec(spec), canonicalize_spec(old_spec)
    return (
        new.task != old.task
        or not set(new.ports) <= set(old.ports)
        or (bool(new.routes) and new.routes != old.routes)
        or not _find_autoscale_probes(new) <= _find_autoscale_probes(old)
        or (new.labels != old.labels and _may_expose_service_labels(view, spec))
    )


def _find_autoscale_probes(spec: ServiceSpec) -> set[tuple[MetricKind, str]]:
    """Return the commands that the autoscaler runs in the tasks, and the URLs that it requests."""
    metrics = spec.autoscale.metrics if spec.autoscale is not None else ()
    return {(metric.measure, metric.source) for metric in metrics if metric.source}


def _may_expose_service_labels(view: StoreView, spec: ServiceSpec) -> bool:
    """Return True if a template placeholder could pass the service's labels into its tasks."""
    files = (view.files.resolve_reference(use) for use in spec.task.files)
    # The repr contains every string of the runtime, including those of fields that gain placeholders later.
    return "{{" in repr(spec.task.runtime) or any(file is not None and file.template for file in files)


def choose_confinement(
    view: StoreView, author: User | None, spec: ServiceSpec, old_spec: ServiceSpec | None
) -> Confinement | None:
    """Return the restrictions to record in a revision that has already been authorized. `author` is None if an operator
    made the change directly on a node.

    When an admin changes a confined service, it stays confined, and gains only the access that the admin's spec
    requests. Otherwise, a routine restart by an admin would lift the restrictions on anything that the deployer had
    prepared.
    """
    if not isinstance(spec.task.runtime, ContainerSpec):
        return None
    is_restricted = author is not None and author.access is UserRole.DEPLOYER and not author.has_power
    if old_spec is not None and old_spec.confinement is spec.confinement is None and old_spec.task == spec.task:
        return None  # whoever scales a service does not become the author of its tasks
    if author is not None and is_restricted:
        stack = find_owning_stack(author, spec.name)
        owned = set(list_owned_stacks(view, author))
        if (label := spec.labels.get(STACK_LABEL)) and owns_stack(author, label):
            owned.add(label.casefold())  # this revision may be the one that creates the stack
        others = sorted(owned - {stack})
        base = Confinement(stack, tuple(others), capped=author.capped_resources)
    elif old_spec is None or (inherited := spec.confinement or old_spec.confinement) is None:
        return None
    else:
        base = inherited
    required = find_requirements(view, User("", UserRole.DEPLOYER, base.stacks), spec)
    granted = {requirement.privilege for requirement in required if requirement.privilege is not None}
    if (
        old_spec is not None
        and old_spec.confinement is not None
        and get_sidecar_target(spec) == get_sidecar_target(old_spec)
    ):
        # Privileges that the sidecar's target gained later were never granted to the sidecar, so the node must keep
        # refusing them.
        granted &= {*find_privileges(spec), *old_spec.confinement.granted, *(granted - ROOT_EQUIVALENT_PRIVILEGES)}
    if any(requirement.privilege is None and requirement.option == MOUNT_OPTION for requirement in required):
        granted.add(Privilege.FOREIGN_VOLUMES)
    if old_spec is not None and _is_image_granted(spec, old_spec, by_admin=not is_restricted):
        granted.add(Privilege.CHOSEN_IMAGE)
    return evolve(base, granted=tuple(sorted(map(str, granted))))


def _is_image_granted(spec: ServiceSpec, old_spec: ServiceSpec, *, by_admin: bool) -> bool:
    if not has_same_image(spec, old_spec):
        return by_admin
    return old_spec.confinement is None or Privilege.CHOSEN_IMAGE in old_spec.confinement.granted
