"""What people may ask for: one rule for each message. Pure.

The router asks `permit` before a person's message reaches an actor, on the manager that answers it. A message without a rule is
for admins. `veil` takes out of an answer what somebody may not see.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Any, TypeAlias

from attrs import frozen

from swarm.actors.control.lookup import find_service, find_task
from swarm.actors.control.replies import veil
from swarm.ca.identity import Peer
from swarm.executors.programs import Program
from swarm.model.labels import STACK_LABEL
from swarm.model.mounts import driver_volumes as mounted_volumes
from swarm.model.mounts import group_of
from swarm.model.people import Access, Person, owns
from swarm.model.quote import quoted
from swarm.model.rules.power import powers
from swarm.model.specs import ContainerSpec, Measure, ServiceSpec
from swarm.model.states import FileKind, MountType
from swarm.model.store.view import StoreView
from swarm.plan.schedule.companions import companion_of
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages import (
    control,
    doctor,
    driver_volumes,
    events,
    foresight,
    images,
    names,
    networks,
    node,
    overview,
    programs,
    rebalance,
    roots,
    runs,
    secrets,
    usage,
    volumes,
)
from swarm.wire.messages.docker import ConnectDocker
from swarm.wire.messages.people import RenewLogin, WhoAmI

Check: TypeAlias = Callable[[StoreView, Person, Any], None]
"""Raises DENIED for what does not belong to a deployer."""


LOGGED_OUT = (
    "this login no longer counts, since an admin has ended it; "
    "`swarm user invite NAME` on a manager prints what logs in again"
)


@frozen
class Rule:
    """Who may send a message."""

    access: Access
    check: Check = lambda view, person, message: None


# --- what belongs to whom ----------------------------------------------------------------------------------------------
def _mine(changed: Callable[[StoreView, Any], Iterable[str]]) -> Check:
    """All of these names must belong to the person's stacks."""

    def check(view: StoreView, person: Person, message: Any) -> None:
        for name in changed(view, message):
            require_own(person, name)

    return check


def _made_volume(view: StoreView, person: Person, message: driver_volumes.CreateDriverVolume) -> None:
    """The volume and the secrets that its driver gets must be the person's own. What a driver has already may be anybody's."""
    for name in filter(None, (message.spec.name, message.spec.group, *message.spec.secrets.values())):
        require_own(person, name)
    if message.spec.handle:
        _require_power(person, "use --handle: the volume may belong to others")


def _require_power(person: Person, to: str) -> None:
    if person.access is not Access.ADMIN and not person.has_power:
        hint = f"an admin allows it: swarm user update {person.name} --allow-power"
        raise SwarmError(ErrorCode.DENIED, f"{person.name} may not {to}", {"hint": hint})


def require_own(person: Person, name: str) -> None:
    """Raise DENIED unless what has this name belongs to the person's stacks."""
    if not owns(person, name):
        stacks = ", ".join(person.stacks) or "none"
        text = f"{person.name} may not change {quoted(name)}; what belongs to {person.name}: {stacks}"
        hint = (
            f"its name has to be that of a stack, or begin with it, like {person.stacks[0]}_NAME"
            if person.stacks
            else ""
        )
        raise SwarmError(ErrorCode.DENIED, text, {"hint": hint} if hint else {})


def _service(view: StoreView, message: Any) -> Iterator[str]:
    yield find_service(view, message.who).spec.name


def _new_service(view: StoreView, person: Person, message: control.CreateService) -> None:
    _check_spec(view, person, message.spec, None)


def _changed_service(view: StoreView, person: Person, message: control.UpdateService) -> None:
    former = find_service(view, message.id).spec
    require_own(person, former.name)
    _check_spec(view, person, message.spec, former)


def _rolled_back(view: StoreView, person: Person, message: control.RollbackService) -> None:
    """The way back is a change like any other, or it would return what an admin has taken away."""
    service = find_service(view, message.who)
    require_own(person, service.spec.name)
    number = service.previous if message.to_revision is None else message.to_revision
    if number is not None and (revision := view.revision(service.id, number)) is not None:
        _check_spec(view, person, revision.spec, service.spec)


def _check_spec(view: StoreView, person: Person, spec: ServiceSpec, former: ServiceSpec | None) -> None:
    """Refuse a spec that reaches into other stacks, or to the node. What an admin has set may stay as it is."""
    if person.access is Access.ADMIN:
        return
    require_own(person, spec.name)
    for name in _used(view, spec):
        if former is None or name not in _used(view, former):
            require_own(person, name)
    runs_other = former is None or former.task != spec.task or not _sources(spec) <= _sources(former)
    if runs_other and (found := powers(spec)):
        _require_power(person, f"use {found[0]}: it gives power over the whole node")


def _sources(spec: ServiceSpec) -> set[tuple[Measure, str]]:
    """The commands that run beside the service's tasks, and the pages that their nodes ask for."""
    metrics = spec.autoscale.metrics if spec.autoscale is not None else ()
    return {(metric.measure, metric.source) for metric in metrics if metric.source}


def _used(view: StoreView, spec: ServiceSpec) -> set[str]:
    """What the service shares with others: secrets, configs, volumes, closed networks, another service's own
    network, and the stack that it claims."""
    used = {use.name for use in spec.task.files}
    for use in spec.task.networks:
        network = view.networks.named(use.name)
        if network is None or not network.is_attachable:
            used.add(use.name)
    if isinstance(spec.task.runtime, ContainerSpec):
        mounts = spec.task.runtime.mounts
        used.update(mount.source for mount in mounts if mount.type is MountType.VOLUME and mount.source)
        used.update(group_of(source) or source for source in mounted_volumes(spec))
    if companion := companion_of(spec):
        used.add(companion)
    if stack := spec.labels.get(STACK_LABEL, ""):
        used.add(stack)
    return used


def _written_file(view: StoreView, person: Person, message: secrets.CreateFile | secrets.UpdateFile) -> None:
    """A secret driver goes by the names and labels of what it is asked for, so these may not be chosen by everybody."""
    require_own(person, message.name)
    former = view.files.newest(message.kind, message.name)
    if message.driver or (former is not None and former.driver):
        _require_power(person, "use a secret driver: it may give away what belongs to others")


def _seen_secret(view: StoreView, person: Person, message: secrets.InspectFile) -> None:
    if message.kind is FileKind.SECRET:
        require_own(person, message.name)


def _program(view: StoreView, person: Person, message: programs.RunProgram) -> None:
    """A program in a task can do all that the task can."""
    try:
        service = find_service(view, message.who)
    except SwarmError:
        found = view.service(find_task(view, message.who).service_id)
        if found is None:
            raise
        service = found
    require_own(person, service.spec.name)
    running = {task.revision: task for task in view.tasks_of_service(service.id) if not task.status.state.is_terminal}
    specs = [view.spec_of(task) or service.spec for task in running.values()]
    if isinstance(message.wanted, Program) and message.wanted.privileged:
        _require_power(person, "run privileged programs: they have power over the whole node")
    if isinstance(message.wanted, programs.EngineConnection) or any(map(powers, specs)):
        _require_power(person, f"run programs in {service.spec.name}, whose tasks have power over their node")


# --- the table ---------------------------------------------------------------------------------------------------------
_READ = Rule(Access.VIEWER)
RULES: dict[type, Rule] = {
    WhoAmI: _READ,
    RenewLogin: _READ,
    ConnectDocker: _READ,
    node.GetNodeStatus: _READ,
    control.ListServices: _READ,
    control.GetService: _READ,
    control.ExplainService: _READ,
    control.ListRevisions: _READ,
    control.WatchService: _READ,
    control.ListTasks: _READ,
    control.GetTask: _READ,
    control.ListNodes: _READ,
    control.GetNode: _READ,
    control.WatchDrain: _READ,
    control.GetCluster: _READ,
    control.FollowLogs: _READ,
    names.GetNames: _READ,
    events.FollowEvents: _READ,
    overview.WatchCluster: _READ,
    foresight.Foresee: _READ,
    rebalance.PlanMoves: _READ,
    doctor.ExamineCluster: _READ,
    networks.ListNetworks: _READ,
    networks.InspectNetwork: _READ,
    volumes.ListVolumes: _READ,
    volumes.InspectVolume: _READ,
    volumes.ListVolumeDirectories: _READ,
    roots.GetRoot: _READ,
    secrets.ListFiles: _READ,
    secrets.InspectFile: Rule(Access.VIEWER, _seen_secret),
    secrets.ReadConfig: _READ,
    control.CreateService: Rule(Access.DEPLOYER, _new_service),
    control.UpdateService: Rule(Access.DEPLOYER, _changed_service),
    control.RollbackService: Rule(Access.DEPLOYER, _rolled_back),
    control.RemoveService: Rule(Access.DEPLOYER, _mine(_service)),
    runs.StartRun: Rule(Access.DEPLOYER, _mine(_service)),
    programs.RunProgram: Rule(Access.DEPLOYER, _program),
    images.ListImages: _READ,
    usage.GetUsage: _READ,
    networks.CreateNetwork: Rule(Access.DEPLOYER, _mine(lambda view, message: [message.name])),
    networks.RemoveNetworks: Rule(Access.DEPLOYER, _mine(lambda view, message: message.names)),
    volumes.SetCopies: Rule(Access.DEPLOYER, _mine(lambda view, message: [message.name])),
    driver_volumes.CreateDriverVolume: Rule(Access.DEPLOYER, _made_volume),
    driver_volumes.UpdateDriverVolume: Rule(Access.DEPLOYER, _mine(lambda view, message: [message.name])),
    volumes.RemoveVolumes: Rule(Access.DEPLOYER, _mine(lambda view, message: message.names)),
    secrets.CreateFile: Rule(Access.DEPLOYER, _written_file),
    secrets.UpdateFile: Rule(Access.DEPLOYER, _written_file),
    secrets.RemoveFiles: Rule(Access.DEPLOYER, _mine(lambda view, message: message.names)),
}
_ADMIN = Rule(Access.ADMIN)


def rule_for(message: type) -> Rule:
    """Who may send messages of this class."""
    return RULES.get(message, _ADMIN)


def permit(view: StoreView, person: Person, message: Any) -> None:
    """Raise DENIED unless the person may send this message."""
    rule = rule_for(type(message))
    require(person, rule.access)
    if person.access is not Access.ADMIN:
        rule.check(view, person, message)


def require(person: Person, access: Access, what: str = "this") -> None:
    """Raise DENIED unless the person's role includes this one."""
    if person.access < access:
        text = f"{person.name} is {with_article(person.access)}, and {what} takes {with_article(access)}"
        hint = f"an admin changes it: swarm user update {person.name} --role {access.name.lower()}"
        raise SwarmError(ErrorCode.DENIED, text, {"hint": hint})


def with_article(access: Access) -> str:
    """`an admin`, `a viewer`."""
    return f"{'an' if access is Access.ADMIN else 'a'} {access.name.lower()}"


def person_of(view: StoreView, peer: Peer) -> Person:
    """Who this is now. Raises DENIED when the login has ended."""
    people = view.cluster.people if view.cluster is not None else ()
    person = next((each for each in people if each.name == peer.node_id), None)
    if person is None or (peer.valid_from and peer.valid_from < person.since):
        raise SwarmError(ErrorCode.DENIED, LOGGED_OUT)
    return person


class Gate:
    """Asks for every message of a person, as `router.PeopleGate`."""

    def __init__(self, view: Callable[[], StoreView]) -> None:
        self._view = view

    def admit(self, peer: Peer, message: Any) -> Callable[[Any], Any]:
        """Let the message in, and say how to veil its answers. Raises DENIED."""
        view = self._view()
        person = person_of(view, peer)
        permit(view, person, message)
        return partial(veil, person, message)
