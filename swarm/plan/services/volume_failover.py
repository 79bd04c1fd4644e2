"""Finds volumes whose automatic failover (`--on-loss copy`) would become unsafe under a given service spec. Pure.

Failing over to a replica without an operator is safe only if the task on the unreachable node has certainly stopped,
and only the leases of `--at-most-one` ensure that. Every service that mounts such a volume therefore needs the flag. A
volume's services are checked when `--on-loss copy` is set on the volume. This module performs the same check when a
service changes.

Jobs cannot have the flag, and external mounts do not need it. A failover waits as long as such a task is unfinished on
the lost node.
"""

from __future__ import annotations

from swarm.model.ids import ServiceId, Slot
from swarm.model.specs import Replicated, ReplicatedJob, ServiceSpec
from swarm.model.store.view import StoreView
from swarm.model.volumes.mounts import expand_volume_names, find_owned_volumes
from swarm.model.volumes.replicas import FailoverPolicy


def find_unprotected_volumes(view: StoreView, service_id: ServiceId, spec: ServiceSpec) -> list[str]:
    """Return the sorted names of the volumes with `--on-loss copy` that the spec mounts without `--at-most-one`."""
    sources = find_owned_volumes(spec)
    if spec.at_most_one or isinstance(spec.mode, ReplicatedJob) or not sources:
        return []
    automatic = {volume.name for volume in view.volumes.all() if volume.copies.rule.on_loss is FailoverPolicy.COPY}
    if not automatic:
        return []
    # A source such as `data-{{.Task.Slot}}` names a different volume in each slot.
    slots = _list_slots(spec) if any("{{" in source for source in sources) else range(1, 2)
    mounted = [expand_volume_names(spec, service_id, Slot(slot)) for slot in slots]
    return sorted({name for names in mounted for name, source in names.items() if source in sources} & automatic)


def find_newly_unprotected_volume(view: StoreView, service_id: ServiceId, spec: ServiceSpec) -> str | None:
    """Return a volume with `--on-loss copy` that this spec would newly mount without `--at-most-one`, or None.

    A volume that the service's stored spec already mounts that way is ignored. Earlier versions allowed that state, and
    it must not block unrelated updates.
    """
    names = find_unprotected_volumes(view, service_id, spec)
    service = view.service(service_id)
    already_unprotected = (
        find_unprotected_volumes(view, service_id, service.spec) if names and service is not None else []
    )
    return next((name for name in names if name not in already_unprotected), None)


def describe_failover_conflict(spec: ServiceSpec, volume: str) -> str:
    """Return the message about a service that mounts a volume with `--on-loss copy` but lacks `--at-most-one`. It is
    used in errors, warnings and update statuses.
    """
    return f"volume {volume} has --on-loss copy, which requires --at-most-one on service {spec.name}"


def _list_slots(spec: ServiceSpec) -> range:
    """Return the slot numbers that the service can use without a further update, including through autoscaling."""
    replicas = spec.mode.replicas if isinstance(spec.mode, Replicated) else 1
    return range(1, max(1, replicas, spec.autoscale.replicas_max if spec.autoscale else 0) + 1)
