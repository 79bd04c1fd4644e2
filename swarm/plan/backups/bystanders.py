"""Finds the volumes of a backup that a restore in place must leave alone. Pure.

A backup holds a whole group. If a job reads a database's volume and writes its own, both are in the group, but the
database does not depend on the job's data. Restoring the job's volume must therefore not set the database back.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from swarm.model.ids import Slot
from swarm.model.specs import ContainerSpec
from swarm.model.store.view import StoreView
from swarm.model.volumes.mounts import expand_volume_names
from swarm.plan.volumes.colocation import find_consumer_services
from swarm.plan.volumes.failover import find_lost_primary
from swarm.plan.volumes.readiness import find_volume_problem
from swarm.plan.volumes.usage import has_data


def find_bystanders(view: StoreView, name: str, members: Iterable[str]) -> set[str]:
    """Return the members with live data that a service writes, and that a restore of `name` does not make inconsistent."""
    dependent, new = {name}, [name]
    while new:
        written = set[str]().union(*_list_written_volumes(view, new.pop())) - dependent
        dependent |= written
        new += written
    return {it for it in members if it not in dependent and _has_live_data(view, it) and _is_written(view, it)}


def _list_written_volumes(view: StoreView, name: str) -> Iterator[set[str]]:
    """For each slot that mounts the volume, yield the volumes that the slot may write."""
    for service in find_consumer_services(view, name):
        runtime = service.spec.task.runtime
        writable = (
            {it.source for it in runtime.mounts if not it.read_only} if isinstance(runtime, ContainerSpec) else ()
        )
        for slot in {Slot(1), *view.slots_of_service(service.id)}:
            if name in (sources := expand_volume_names(service.spec, service.id, slot)):
                yield {volume for volume, source in sources.items() if source in writable}


def _is_written(view: StoreView, name: str) -> bool:
    return any(name in written for written in _list_written_volumes(view, name))


def _has_live_data(view: StoreView, name: str) -> bool:
    volume = view.volumes.get_by_name(name)
    if volume is None or not has_data(volume):
        return False
    return find_lost_primary(view, volume) is None and not find_volume_problem(view, volume)
