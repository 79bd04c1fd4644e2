"""Combines the spec that a stack declares for a service with the spec that the cluster stores. Pure.

Settings that a Compose file cannot express keep their stored values. So does operational state: a schedule that an
operator has paused, and the replica count that the autoscaler has chosen.
"""

from __future__ import annotations

from collections.abc import Collection

from attrs import evolve

from swarm.model.canonical_form import can_keep_tasks, canonicalize_file_reference, keep_stored_notation
from swarm.model.cluster_files import list_used_files, make_auth_reference, replace_file_versions
from swarm.model.image import format_image_name, to_familiar_name
from swarm.model.imported_settings import keep_imported_settings
from swarm.model.labels import STACK_IMAGE_LABEL
from swarm.model.objects import make_name_key
from swarm.model.published_ports import inherit_port_assignments
from swarm.model.specs import LATEST_FILE_NUMBER, ContainerSpec, FileReference, Route, ServiceSpec
from swarm.model.states import EndpointMode
from swarm.model.update_order import resolve_update_order
from swarm.model.volumes.mounts import find_csi_mounts
from swarm.plan.services.operational_state import keep_current_replicas as keep_current_replicas
from swarm.plan.services.operational_state import keep_pause_and_count, strip_pause_and_count
from swarm.plan.services.operational_state import preserve_schedule_pause as preserve_schedule_pause


def merge_with_stored_spec(stored: ServiceSpec, desired: ServiceSpec, stale_files: Collection[str] = ()) -> ServiceSpec:
    """Return the desired spec with stored values for everything that the file does not set. If nothing has changed, the
    result equals the stored spec.

    A secret or config keeps its version unless it is in `stale_files`, because a different version number alone would
    replace the tasks.
    """
    desired = keep_imported_settings(desired, stored)
    before, after, labels = stored.task.runtime, desired.task.runtime, desired.labels
    desired = keep_file_versions(desired, stored, stale_files)
    task = desired.task
    if isinstance(before, ContainerSpec) and isinstance(after, ContainerSpec):
        auth, image = after.registry_auth or before.registry_auth, _choose_image(before.image, after.image)
        task = evolve(task, runtime=evolve(after, image=image, registry_auth=auth))
        # Keep the label and platforms that the Docker CLI adds for each image.
        if image == before.image and STACK_IMAGE_LABEL in stored.labels:
            labels = {**labels, STACK_IMAGE_LABEL: stored.labels[STACK_IMAGE_LABEL]}
            platforms = task.placement.platforms or stored.task.placement.platforms
            task = evolve(task, placement=evolve(task.placement, platforms=platforms))
    # The cluster sets `at_most_one` itself for some CSI volumes.
    is_alone = desired.at_most_one or (stored.at_most_one and bool(find_csi_mounts(desired)))
    mode = stored.endpoint_mode if desired.endpoint_mode is EndpointMode.AUTO else desired.endpoint_mode
    merged = evolve(
        desired,
        task=task,
        labels=labels,
        ports=inherit_port_assignments(desired.ports, stored.ports),
        replace_after_s=stored.replace_after_s,
        endpoint_mode=mode,
        at_most_one=is_alone,
    )
    merged = keep_operational_state(resolve_update_order(merged, stored), stored)
    # An earlier release did not record that the file has no restart policy, which must not look like a change now.
    is_unrecorded = stored.may_complete is None and can_keep_tasks(stored, merged)
    return evolve(merged, may_complete=None) if is_unrecorded else merged


def keep_file_versions(desired: ServiceSpec, stored: ServiceSpec, stale_files: Collection[str] = ()) -> ServiceSpec:
    """Return `desired` with each unpinned secret and config pinned to the version that `stored` uses, except for those
    whose name key is in `stale_files`.
    """
    versions = {
        canonicalize_file_reference(evolve(use, number=LATEST_FILE_NUMBER), stored.task.runtime): use.number
        for use in reversed(list_used_files(stored))  # if a route uses a mounted secret too, the tasks' version wins
        if get_file_key(use) not in stale_files
    }

    def keep_version(use: FileReference) -> FileReference:
        return evolve(use, number=versions.get(canonicalize_file_reference(use, desired.task.runtime), use.number))

    # After a rollback, the tasks or another host may have an older version of a route's secret, with revoked logins.
    logins = {(it.host, get_file_key(make_auth_reference(it))): it.auth_number for it in stored.routes if it.auth}

    def keep_logins(route: Route) -> Route:
        key = get_file_key(make_auth_reference(route))
        is_kept = route.auth_number == LATEST_FILE_NUMBER and key not in stale_files
        return evolve(route, auth_number=logins.get((route.host, key), route.auth_number)) if is_kept else route

    return evolve(replace_file_versions(desired, keep_version), routes=tuple(map(keep_logins, desired.routes)))


def keep_operational_state(desired: ServiceSpec, stored: ServiceSpec) -> ServiceSpec:
    """Return `desired` with the stored schedule pause, autoscaled replica count and force counter."""
    desired = evolve(desired, task=evolve(desired.task, force_update=stored.task.force_update))
    return keep_stored_notation(keep_pause_and_count(desired, stored), stored)


def strip_operational_state(spec: ServiceSpec, current: ServiceSpec | None = None) -> ServiceSpec:
    """Reset a spec's pause, autoscaled count and `force_update`, so that `keep_operational_state` uses the current ones.

    `current` is the service's current spec, if `spec` is to replace it.
    """
    return evolve(strip_pause_and_count(spec, current or spec), task=evolve(spec.task, force_update=0))


def _choose_image(stored_image: str, desired_image: str) -> str:
    """Choose the image reference to deploy. Keep `stored_image` if `desired_image` has the same name and tag and
    specifies no digest. Otherwise return `desired_image`.
    """
    is_same = to_familiar_name(format_image_name(stored_image)) == to_familiar_name(desired_image)
    return stored_image if is_same else desired_image


def get_file_key(reference: FileReference) -> str:
    """Return the name key of the secret or config that a reference names."""
    return make_name_key(reference.kind, reference.name)
