"""The rule for each message that a user may send. Pure.

The router calls `permit` before a user's message reaches an actor, on the manager that answers it. A message without a
rule is for admins. The fields of a deployer's request go through the same allow-list as specs do.
`plan/requests/authorization.py` checks the resulting revisions, and `user_replies.py` filters the reply.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, TypeAlias

from attrs import frozen

from swarm.actors.control.user_replies import restore_hidden, veil
from swarm.ca.identity import Peer
from swarm.executors.exec import Copy, Program
from swarm.model.access.field_rules import (
    FREE,
    NESTED,
    AllowList,
    Surroundings,
    Verdict,
    VerdictKind,
    allow_fields,
    require_own_names,
    require_privilege,
)
from swarm.model.access.privileges import Privilege, Requirement
from swarm.model.access.table import LABELS, SPEC_VERDICTS
from swarm.model.rules.limits import length_problems
from swarm.model.specs import ServiceSpec
from swarm.model.states import FileKind
from swarm.model.store.view import StoreView
from swarm.model.text.quote import brief
from swarm.model.users import Access, Person
from swarm.plan.access.requirements import (
    describe_surroundings,
    drop_permitted,
    find_new_requirements,
    list_running_specs,
)
from swarm.plan.access.revisions import find_root_access
from swarm.plan.requests.lookup import find_service, find_task
from swarm.plan.requests.refusals import LOGGED_OUT, refuse_requirements, require_own
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages import (
    control,
    cron_runs,
    csi_volumes,
    doctor,
    events,
    exec,
    images,
    names,
    networks,
    node,
    overview,
    rebalance,
    roots,
    secrets,
    usage,
    volumes,
    what_if,
)
from swarm.wire.messages.docker import ConnectDocker
from swarm.wire.messages.users import RenewLogin, WhoAmI

Check: TypeAlias = Callable[[StoreView, Person, Any], None]
"""Raises DENIED for what does not belong to a deployer."""


@frozen
class Rule:
    """Who may send a message."""

    access: Access
    check: Check = lambda view, person, message: None


# --- fields of requests ------------------------------------------------------------------------------------------------
def _check_subnet(request: networks.CreateNetwork, subnet: str, surroundings: Surroundings) -> Iterator[Requirement]:
    """Allow only subnets from the address pools: every node gets a route, which could hide other machines."""
    if not surroundings.is_pool_subnet(subnet):
        text = f"--subnet {brief(subnet)}, which is not a /16 or smaller in the cluster's address pools (omit it to get one)"
        yield Requirement("--subnet", text, Privilege.NODE_NETWORK)


def _check_engine_connection(request: exec.RunProgram, wanted: object, facts: Surroundings) -> Iterator[Requirement]:
    if isinstance(wanted, exec.EngineConnection):
        yield Requirement("the engine", "a connection to the engine", Privilege.PRIVILEGED)
    else:
        yield from REQUESTS.find_requirements(wanted, facts)


# A secret driver returns content by name and labels, so whoever chooses those can read what belongs to others.
_SECRET_DRIVER = require_privilege("--driver", Privilege.STORAGE)
_OWN_VOLUME = require_own_names("NAME", "volume")
_OWN_FILE = require_own_names("NAME", "the name")
REQUESTS = AllowList({
    **SPEC_VERDICTS,
    # The rules below resolve `who` and `id`, and compare a service's `spec` with the one that it replaces.
    control.CreateService: allow_fields("spec plan_only message"),
    control.UpdateService: allow_fields("id version spec plan_only message"),
    control.RollbackService: allow_fields("who to_revision message"),
    control.RemoveService: allow_fields("who"),
    cron_runs.StartRun: allow_fields("who"),
    exec.RunProgram: {
        "wanted": Verdict(VerdictKind.NESTED, _check_engine_connection),
        **allow_fields("who session inbox"),
    },
    Program: {
        "privileged": require_privilege("--privileged", Privilege.PRIVILEGED),
        **allow_fields("command has_terminal has_input user dir env rows columns"),
    },
    Copy: allow_fields("path is_written keeps_owners"),
    exec.FindFile: allow_fields("path"),
    exec.EngineConnection: {},
    networks.CreateNetwork: {
        "name": require_own_names("NAME", "network"),
        "labels": LABELS,
        "subnet": Verdict(VerdictKind.LISTED_VALUES, _check_subnet),
        "subnet_ipv6": require_privilege("--subnet", Privilege.NODE_NETWORK),
        **allow_fields("is_internal mtu is_encrypted is_attachable has_ipv6"),
    },
    networks.RemoveNetworks: {"names": require_own_names("NAME", "network")},
    volumes.SetCopies: {"name": _OWN_VOLUME, **allow_fields("count every_s on_loss may_create max_age_s")},
    volumes.RemoveVolumes: {"names": _OWN_VOLUME, "force": FREE},
    csi_volumes.CreateDriverVolume: {"spec": NESTED},
    csi_volumes.UpdateDriverVolume: {"name": _OWN_VOLUME, "availability": FREE},
    secrets.CreateFile: {"name": _OWN_FILE, "labels": LABELS, "driver": _SECRET_DRIVER, **allow_fields("kind data template")},
    secrets.UpdateFile: {
        "name": _OWN_FILE,
        "labels": LABELS,
        **allow_fields("kind data labels_removed leave plan_only template driver"),  # `_check_file_update` has `driver`
    },
    secrets.RemoveFiles: {"names": _OWN_FILE, "kind": FREE},
})  # fmt: skip
"""The allow-list for the fields of each request that a deployer may send."""


# --- the objects that requests name ------------------------------------------------------------------------------------


def _check_service_owner(view: StoreView, person: Person, message: Any) -> None:
    require_own(person, find_service(view, message.who).spec.name)


def _check_new_service(view: StoreView, person: Person, message: control.CreateService) -> None:
    _check_spec(view, person, message.spec, None)


def _check_changed_service(view: StoreView, person: Person, message: control.UpdateService) -> None:
    former = find_service(view, message.id).spec
    require_own(person, former.name)
    _check_spec(view, person, message.spec, former)


def _check_spec(view: StoreView, person: Person, spec: ServiceSpec, former: ServiceSpec | None) -> None:
    """Refuse before the spec is validated, or the error would reveal whether another stack's secret exists."""
    require_own(person, spec.name)
    if any(length_problems(spec, former)):
        return  # validation refuses an oversized spec before it looks at anything else
    complete = spec if former is None else restore_hidden(person, spec, former)
    refuse_requirements(person, find_new_requirements(view, person, complete, former), service=spec.name)


def _check_file_update(view: StoreView, person: Person, message: secrets.UpdateFile) -> None:
    former = view.files.newest(message.kind, message.name)
    if driver := message.driver or (former is not None and former.driver):
        refuse_requirements(person, drop_permitted(person, _SECRET_DRIVER.check(message, driver, Surroundings())))


def _check_secret_reader(view: StoreView, person: Person, message: secrets.InspectFile) -> None:
    if message.kind is FileKind.SECRET:
        require_own(person, message.name, "read secret")


def _check_exec(view: StoreView, person: Person, message: exec.RunProgram) -> None:
    """Check exec permission against every running revision, since an old task may have more privileges."""
    try:
        service = find_service(view, message.who)
    except SwarmError:
        found = view.service(find_task(view, message.who).service_id)
        if found is None:
            raise
        service = found
    name = service.spec.name
    require_own(person, name, "run programs in")
    for spec in list_running_specs(view, service):
        refuse_requirements(person, find_root_access(view, person, spec), f"run programs in {name}, whose tasks have")
        if revoked := find_new_requirements(view, person, spec, service.spec):
            text = f"{person.name} may not run programs in {name} while its old tasks still have {revoked[0].option}"
            raise SwarmError(ErrorCode.DENIED, text, {"hint": f"swarm svc ps {name} shows the update's progress"})


# --- the table ---------------------------------------------------------------------------------------------------------
_READ = Rule(Access.VIEWER)
_DEPLOY = Rule(Access.DEPLOYER)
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
    what_if.Foresee: _READ,
    rebalance.PlanMoves: _READ,
    doctor.ExamineCluster: _READ,
    networks.ListNetworks: _READ,
    networks.InspectNetwork: _READ,
    volumes.ListVolumes: _READ,
    volumes.InspectVolume: _READ,
    volumes.ListVolumeDirectories: _READ,
    roots.GetRoot: _READ,
    secrets.ListFiles: _READ,
    secrets.InspectFile: Rule(Access.VIEWER, _check_secret_reader),
    secrets.ReadConfig: _READ,
    images.ListImages: _READ,
    usage.GetUsage: _READ,
    control.CreateService: Rule(Access.DEPLOYER, _check_new_service),
    control.UpdateService: Rule(Access.DEPLOYER, _check_changed_service),
    control.RollbackService: Rule(Access.DEPLOYER, _check_service_owner),
    control.RemoveService: Rule(Access.DEPLOYER, _check_service_owner),
    cron_runs.StartRun: Rule(Access.DEPLOYER, _check_service_owner),
    exec.RunProgram: Rule(Access.DEPLOYER, _check_exec),
    networks.CreateNetwork: _DEPLOY,
    networks.RemoveNetworks: _DEPLOY,
    volumes.SetCopies: _DEPLOY,
    csi_volumes.CreateDriverVolume: _DEPLOY,
    csi_volumes.UpdateDriverVolume: _DEPLOY,
    volumes.RemoveVolumes: _DEPLOY,
    secrets.CreateFile: _DEPLOY,
    secrets.UpdateFile: Rule(Access.DEPLOYER, _check_file_update),
    secrets.RemoveFiles: _DEPLOY,
}
_ADMIN = Rule(Access.ADMIN)


def rule_for(message: type) -> Rule:
    """Who may send messages of this class."""
    return RULES.get(message, _ADMIN)


def permit(view: StoreView, person: Person, message: Any) -> None:
    """Raise DENIED unless the person may send this message."""
    rule = rule_for(type(message))
    require(person, rule.access)
    if person.access is Access.ADMIN:
        return
    if rule.access is Access.DEPLOYER:
        required = REQUESTS.find_requirements(message, describe_surroundings(view, person))
        refuse_requirements(person, drop_permitted(person, required))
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
