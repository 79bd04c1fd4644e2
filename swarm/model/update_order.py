"""Chooses the update order of a routed service whose author has not chosen one. Pure.

The choice is stored in the spec, marked as automatic, and made again for each revision. A service that an earlier release
stored keeps its order, because its author may rely on the old default.
"""

from __future__ import annotations

from attrs import evolve

from swarm.model.published_ports import list_host_ports
from swarm.model.readiness import list_routed_ports
from swarm.model.specs import ContainerSpec, Mount, ServiceSpec, UpdateConfig
from swarm.model.specs.services import is_job
from swarm.model.states import MountType, UpdateOrder


def resolve_update_order(requested: ServiceSpec, stored: ServiceSpec | None, *, may_choose: bool = True) -> ServiceSpec:
    """Return the spec with a definite order for updates and rollbacks. `stored` is the service's current spec, if any.

    Without `may_choose`, a service that has no automatic order yet gets the old default.
    """
    order = None
    has_automatic_order = stored is not None and stored.update is not None and stored.update.is_order_automatic
    if (
        (may_choose or has_automatic_order)
        and is_order_open(requested.update)
        and _is_routed_container(requested)
        and not _keeps_old_default(requested, stored)
    ):
        order = UpdateOrder.START_FIRST if can_overlap(requested) else UpdateOrder.STOP_FIRST
    update = _apply_order(requested.update, order)
    # Choosing start-first for updates must not turn the automatic order of rollbacks into stop-first.
    had_automatic_rollback = stored is not None and stored.rollback is not None and stored.rollback.is_order_automatic
    if (
        had_automatic_rollback
        and update is not None
        and update.order is UpdateOrder.START_FIRST
        and can_overlap(requested)
    ):
        order = UpdateOrder.START_FIRST
    rollback = _apply_order(requested.rollback, order)
    if (update, rollback) == (requested.update, requested.rollback):
        return requested
    return evolve(requested, update=update, rollback=rollback)


def restore_automatic_order(spec: ServiceSpec, stored: ServiceSpec) -> ServiceSpec:
    """Return an older client's spec with each unchanged order marked as automatic again, if it is in `stored`."""

    def restore(config: UpdateConfig | None, before: UpdateConfig | None) -> UpdateConfig | None:
        if config is None or before is None or not before.is_order_automatic or config.order is not before.order:
            return config
        return evolve(config, is_order_automatic=True)

    return evolve(spec, update=restore(spec.update, stored.update), rollback=restore(spec.rollback, stored.rollback))


def is_order_open(config: UpdateConfig | None) -> bool:
    """Return True if the author has left the order to the cluster."""
    return config is None or config.is_order_automatic


def may_start_first(spec: ServiceSpec, config: UpdateConfig | None) -> bool:
    """Return True if an update with these settings may start a slot's new task before it stops the old one.

    That includes an automatic order that is `stop-first` only because of writable mounts. `plan/services/order.py`
    decides for each task, from what the nodes report about those mounts.
    """
    if config is None:
        return False
    return config.order is UpdateOrder.START_FIRST or (config.is_order_automatic and _shares_only_mounts(spec))


def can_overlap(spec: ServiceSpec) -> bool:
    """Return True if the spec is that of a routed container, and gives two tasks of one slot nothing to compete for."""
    return _shares_only_mounts(spec) and not list_writable_mounts(spec)


def list_writable_mounts(spec: ServiceSpec) -> list[Mount]:
    """Return the mounts to which two tasks of a slot would both write."""
    mounts = spec.task.runtime.mounts if isinstance(spec.task.runtime, ContainerSpec) else ()
    return [mount for mount in mounts if not mount.read_only and mount.type is not MountType.TMPFS]


def _shares_only_mounts(spec: ServiceSpec) -> bool:
    runtime = spec.task.runtime
    return (
        isinstance(runtime, ContainerSpec)
        and _is_routed_container(spec)
        and not spec.at_most_one
        and spec.members is None
        and not list_host_ports(spec)
        and not (runtime.devices or runtime.isolation.gpus or runtime.isolation.network_of)
        and not spec.task.resources.reservations.generic
    )


def _is_routed_container(spec: ServiceSpec) -> bool:
    return isinstance(spec.task.runtime, ContainerSpec) and bool(list_routed_ports(spec)) and not is_job(spec)


def _keeps_old_default(requested: ServiceSpec, stored: ServiceSpec | None) -> bool:
    """Return True if the service already has routes and stops first for a reason that the cluster does not know."""
    if stored is None or not list_routed_ports(stored):
        return False
    current, wanted = stored.update or UpdateConfig(), requested.update or UpdateConfig()
    # `wanted` has an order if it comes from an earlier revision, as in a rollback.
    return not current.is_order_automatic and UpdateOrder.START_FIRST not in (current.order, wanted.order)


def _apply_order(config: UpdateConfig | None, order: UpdateOrder | None) -> UpdateConfig | None:
    """Return the settings with the automatic `order`, or with Docker's default if that is None. A chosen order stays."""
    if not is_order_open(config):
        return config
    if order is not None:
        return evolve(config or UpdateConfig(), order=order, is_order_automatic=True)
    return config and evolve(config, order=UpdateOrder.STOP_FIRST, is_order_automatic=False)
