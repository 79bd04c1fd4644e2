"""The planner `drivers`: gives the volumes of drivers to the nodes whose tasks wait for them, takes them back, and says which
call is due. `steps.py` decides."""

from __future__ import annotations

from collections.abc import Collection, Iterable

from attrs import define, field

from swarm.model.changes import Advance, Delete, Group, Kind, Update
from swarm.model.events import Event
from swarm.model.ids import Ids, Instant, NodeId
from swarm.model.objects import Node, Revision, Task, revision_key
from swarm.model.placement_reasons import Reason, ReasonCode
from swarm.model.states import Availability, TaskState
from swarm.model.store.view import StoreView
from swarm.model.volumes.csi import DriverVolume
from swarm.model.volumes.mounts import GROUP, driver_volumes, group_of
from swarm.plan.base import Plan
from swarm.plan.quarantine import about
from swarm.plan.volumes.csi.group_assignment import given
from swarm.plan.volumes.csi.steps import advanced, users, wakes_at


@define
class Known:
    """The planner's memory."""

    aside: frozenset[str] = frozenset()
    names: set[str] = field(factory=set)
    """Of all volumes."""
    of_revisions: dict[str, tuple[str, ...]] = field(factory=dict)
    """The sources of the mounts of each revision that has any, by its store key."""


class DriversPlanner:
    """The planner `drivers`. Its keys are names of volumes, and `group:NAME`."""

    name = "drivers"
    slice_keys = 50

    def start(self, view: StoreView, aside: Collection[str] = ()) -> tuple[Known, Iterable[str]]:
        """Start with all volumes."""
        volumes = view.volumes.of_drivers
        known = Known(frozenset(aside), {volume.id for volume in volumes.all()})
        for source in volumes.sources():
            for revision in volumes.users(source):
                known.of_revisions[revision.id] = tuple(driver_volumes(revision.spec))
        return known, (*known.names, *filter(group_of, volumes.sources()))

    def dirty(self, event: Event, memory: Known) -> Iterable[str]:
        """Volumes that have changed, or whose tasks or nodes have."""
        before, after = event.before, event.after
        if event.kind is Kind.TASK:
            task = event.object
            if not memory.of_revisions or not isinstance(task, Task):
                return ()
            if isinstance(before, Task) and isinstance(after, Task) and before.status.state is after.status.state:
                return ()
            return memory.of_revisions.get(revision_key(task.service_id, task.revision), ())
        if event.kind is Kind.REVISION and isinstance(after, Revision) and (names := driver_volumes(after.spec)):
            memory.of_revisions[after.id] = tuple(names)
        elif event.kind is Kind.REVISION and after is None:
            return filter(group_of, memory.of_revisions.pop(event.object.id, ()))  # its volumes may be free now
        elif event.kind is Kind.DRIVER_VOLUME and isinstance(event.object, DriverVolume):
            (memory.names.discard if after is None else memory.names.add)(event.object.id)
            group = event.object.spec.group
            return (event.object.id, GROUP + group) if group else (event.object.id,)
        elif event.kind is Kind.NODE and memory.names and event.alters(Node, _counted):
            sources = [source for sources in memory.of_revisions.values() for source in sources]
            return (*memory.names, *dict.fromkeys(filter(group_of, sources)))
        return ()

    def plan(self, view: StoreView, keys: Collection[str], memory: Known, now: Instant, ids: Ids) -> Plan[Known]:
        """The next step of each of these volumes, in its own group."""
        groups: list[Group] = []
        wake: dict[str, Instant] = {}
        names = dict.fromkeys(keys)
        for key in filter(group_of, keys):
            with about(key):
                changed = [] if key in memory.aside else given(view, group_of(key))
            groups += [(Update(one),) for one in changed]
            names.update(dict.fromkeys([one.id for one in view.volumes.of_drivers.of_group(group_of(key))]))
            for one in changed:  # the view does not show its owner yet
                del names[one.id]
        for key in names:
            volume = view.volumes.of_drivers.named(key)
            if volume is None or key in memory.aside:
                continue
            with about(key):
                after = advanced(view, volume, now, ids)
                if after is None:
                    groups.append((Delete(Kind.DRIVER_VOLUME, key, volume.version),))
                    continue
                if after != volume:
                    groups.append((Update(after),))
                if (at := wakes_at(after, used := users(view, key))) is not None and at > now:
                    wake[key] = at  # a call that is due and not made waits for a node that can make it
                if volume.spec.availability is Availability.DRAIN:
                    drained = Reason(ReasonCode.CONSTRAINT, f"volume {key} is drained")
                    groups += [(Advance(task.id, desired=TaskState.SHUTDOWN, reason=drained),) for task in _live(used)]
        return Plan(memory, tuple(groups), wake=wake)


def _live(used: dict[NodeId, list[Task]]) -> list[Task]:
    return [
        task for tasks in used.values() for task in tasks if TaskState.ASSIGNED <= task.desired <= TaskState.COMPLETE
    ]


def _counted(node: Node) -> object:
    return node.status.state, node.fenced_at, node.description.drivers
