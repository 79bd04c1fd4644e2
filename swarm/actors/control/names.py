"""The names that a shell completes when its user presses TAB. Pure functions."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import TypeAlias

from swarm.actors.control import views
from swarm.model.labels import STACK_LABEL
from swarm.model.quote import quoted
from swarm.model.states import FileKind
from swarm.model.store.node_names import names_of
from swarm.model.store.view import StoreView
from swarm.runtime.errors import ErrorCode, SwarmError

Names: TypeAlias = Callable[[StoreView], Iterable[str]]


def _stacks(view: StoreView) -> Iterable[str]:
    return filter(None, (service.spec.labels.get(STACK_LABEL, "") for service in view.services()))


def _tasks(view: StoreView) -> Iterable[str]:
    return (views.task_view(view, task).name for task in view.tasks() if task.is_live)


def _files(kind: FileKind) -> Names:
    return lambda view: (file.name for file in view.files.all() if file.kind is kind)


NAMES: Mapping[str, Names] = {
    "service": lambda view: (service.spec.name for service in view.services()),
    "stack": _stacks,
    "node": lambda view: names_of(view.nodes()).values(),
    "task": _tasks,
    "network": lambda view: (network.name for network in view.networks.all()),
    "volume": lambda view: (
        name for table in (view.volumes, view.volumes.of_drivers) for name in [one.id for one in table.all()]
    ),
    "secret": _files(FileKind.SECRET),
    "config": _files(FileKind.CONFIG),
}


def names(view: StoreView, what: str) -> tuple[str, ...]:
    """All names of one kind, sorted."""
    if what not in NAMES:
        raise SwarmError(ErrorCode.INVALID, f"there are no names of {quoted(what)}")
    return tuple(sorted(set(NAMES[what](view))))
