"""Decides what requests about secrets and configs change and show: from a view to one atomic group, or an error. Pure.

New content is stored as the next version, together with a new revision of each service that uses the name. So it rolls
out like any other update, can fail like one, and can be rolled back.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Sequence
from functools import partial

from attrs import evolve

from swarm.model.changes import Create, Delete, Group, Kind, Update
from swarm.model.codec.changes import ENTRY_BYTES_MAX, encode_groups
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.ids import FileNumber, Instant, NodeId
from swarm.model.objects import ClusterFile, Service, name_key
from swarm.model.rules.metadata import MetadataSize, find_metadata_problem, measure_metadata
from swarm.model.rules.secret_rules import TEMPLATES, file_problems
from swarm.model.rules.spec_changes import changed_uses
from swarm.model.specs import NEWEST, FileUse, ServiceSpec
from swarm.model.states import HALTED, UNDER_WAY, FileKind, UpdateState
from swarm.model.store.view import StoreView
from swarm.model.text.quote import quoted
from swarm.plan.requests.in_use import needed, possible_users, present_users, refuse_if
from swarm.plan.requests.parameters import CreateFile, ListGuard, UpdateFile
from swarm.plan.requests.views import ConfigContent, FileUser, FileView, FileWritten
from swarm.plan.services.revise import is_job, revise


# --- changing them -------------------------------------------------------------------------------------------------
def create_file(view: StoreView, request: CreateFile, now: Instant) -> Group:
    """The group that stores a first version."""
    kind, name = request.kind, request.name
    taken = view.files.newest(kind, name)
    if taken is not None:
        hint = f"swarm {kind.value} update {taken.name} FILE gives it new content"
        raise SwarmError(ErrorCode.EXISTS, f"there is a {kind.value} {taken.name} already", {"hint": hint})
    number = view.files.next_number(kind, name)
    file = ClusterFile(
        kind,
        name,
        number,
        request.data,
        request.labels,
        now,
        first_at=now,
        template=request.template,
        driver=request.driver,
    )
    _check(file)
    return (Create(file),)


def update_file(view: StoreView, request: UpdateFile, author: NodeId, now: Instant) -> Group:
    """The group that stores the next version, and the next revision of each service whose tasks do not all have this
    content.

    If the content is the newest already, only revisions are stored: services that were rolled back get it again, and
    halted updates continue. The group is empty when there is nothing to do. A change of labels alone affects no
    service. The new version carries the version of the view, so the store refuses it if a service has started to use
    the name since.
    """
    newest = _newest(view, request.kind, request.name)
    removed, left_out = dict.fromkeys(request.labels_removed), set(request.leave)
    unknown = [key for key in removed if key not in newest.labels]
    if unknown:
        text = f"{newest.kind.value} {newest.name} has no label {', '.join(unknown)}"
        raise SwarmError(ErrorCode.INVALID, text)
    driver = newest.driver if request.driver is None else request.driver
    if request.driver is None and driver and request.data:
        text = f"secret {newest.name} has its content from the driver {newest.driver}, where it has to be changed"
        raise SwarmError(
            ErrorCode.INVALID, text, {"hint": "swarm svc update NAME --force has new tasks ask the driver"}
        )
    volumes = [one.id for one in view.volumes.of_drivers.all() if newest.name in one.spec.secrets.values()]
    if request.driver and volumes and newest.kind is FileKind.SECRET:
        text = f"volume {volumes[0]} has secret {newest.name}, which a driver would only give to tasks"
        raise SwarmError(ErrorCode.PRECONDITION, text)
    kept = {key: value for key, value in newest.labels.items() if key not in removed}
    data = newest.data if request.data is None else request.data
    template = newest.template if request.template is None else request.template
    file = evolve(newest, data=data, labels={**kept, **request.labels}, template=template, driver=driver)
    group: Group = ()
    if file != newest:
        _check(file, newest)
        number = view.files.next_number(file.kind, file.name)
        file = evolve(file, number=number, created_at=now, version=view.version)
        group = (Create(file),)
    services = [] if request.data is None else _rolling_users(view, file.kind, file.name)
    services = [service for service in services if service.spec.name not in left_out]
    for service in services:
        group += _moved(view, service, file, author, now)
    _check_size(file, group, len(services))
    return group


def _moved(view: StoreView, service: Service, file: ClusterFile, author: NodeId, now: Instant) -> Group:
    """The service's next revision, whose tasks get this version. Empty when they have its content, or are getting
    it."""

    def moved(use: FileUse) -> FileUse:
        same = not _names(use, file.kind, file.name) or _has_content(view, use, file)
        return use if same else evolve(use, number=file.number)

    before = service.spec.task
    after = evolve(before, files=tuple([moved(use) for use in before.files]))
    if after == before and not _is_updating(service, HALTED):
        return ()
    note = ", ".join(changed_uses(before, after)) or f"{file.kind.value} {file.name} again"
    return revise(view, service, evolve(service.spec, task=after), now, author=author, note=note)


def file_written(after: StoreView, request: UpdateFile, group: Group) -> FileWritten:
    """The result of an update, with every service that the operator has to wait for."""
    is_new = _has_file(group)
    changed = {change.object.id for change in group if isinstance(change, Update)}
    users = [] if request.data is None else _rolling_users(after, request.kind, request.name)
    services = [service for service in users if service.id in changed or _is_updating(service, UNDER_WAY)]
    return FileWritten(file_view(after, request.kind, request.name), is_new, tuple(services))


def planned(view: StoreView, request: UpdateFile, group: Group) -> FileWritten:
    """The result that an update would have, with every service that it would change, in its present state."""
    changed = [change.object.id for change in group if isinstance(change, Update)]
    services = [service for service in _rolling_users(view, request.kind, request.name) if service.id in changed]
    return FileWritten(file_view(view, request.kind, request.name), _has_file(group), tuple(services))


def _has_file(group: Group) -> bool:
    return any(isinstance(change, Create) and isinstance(change.object, ClusterFile) for change in group)


def remove_files(view: StoreView, kind: FileKind, names: Iterable[str]) -> Group:
    """The group that removes these files with all of their versions."""
    found = dict.fromkeys(_newest(view, kind, name).name for name in names)
    refuse_if([why for name in found for why in _needed(view, kind, name)])
    return tuple([Delete(Kind.FILE, file.id) for name in found for file in view.files.versions(kind, name)])


def _needed(view: StoreView, kind: FileKind, name: str) -> Iterator[tuple[str, str]]:
    """Why the file has to stay, each with a remedy."""
    present = [service.spec.name for service in _users(view, kind, name)]
    return needed(kind.value, name, present, possible_users(view, view.files.revisions(kind, name)))


def _measure_metadata(file: ClusterFile) -> MetadataSize:
    return measure_metadata(file.labels, [file.driver] if file.driver else [])


def _check(file: ClusterFile, former: ClusterFile | None = None) -> None:
    if problem := find_metadata_problem(_measure_metadata(file), None if former is None else _measure_metadata(former)):
        raise SwarmError(ErrorCode.INVALID, problem)
    wrong = file_problems(file.kind, file.name, file.data, file.driver)
    if file.template not in ("", TEMPLATES):
        wrong = [*wrong, f"template driver {quoted(file.template)} is not known: {TEMPLATES}"]
    if wrong:
        raise SwarmError(ErrorCode.INVALID, "; ".join(wrong))


def _check_size(file: ClusterFile, group: Group, services: int) -> None:
    """Refuse a change that does not fit into one entry of the log. It holds the new content and all revisions that use
    it."""
    size = len(encode_groups((group,))) if group else 0
    if size <= ENTRY_BYTES_MAX:
        return
    what, new = f"{file.kind.value} {file.name}", f"{file.name}-{file.number}"
    raise SwarmError(
        ErrorCode.INVALID,
        f"new content of {what} and the change of {services} services that use it are {size} bytes together; one change "
        f"holds {ENTRY_BYTES_MAX}",
        {
            "hint": f"swarm {file.kind.value} create {new} FILE, then swarm svc update NAME --{file.kind.value}-rm {file.name} "
            f"--{file.kind.value}-add {new}:{file.name}, service by service"
        },
    )


# --- services that use them ----------------------------------------------------------------------------------------
def with_versions(view: StoreView, spec: ServiceSpec, who: str = "") -> ServiceSpec:
    """The spec with version numbers for its files: the newest where none was given, and always the newest for a job.

    NOT_FOUND lists all files that are missing. `who` names what needs them in the error; empty means the service.
    """
    if not spec.task.files:
        return spec
    found: list[FileUse] = []
    missing: list[FileUse] = []
    for use in spec.task.files:
        is_newest = use.number == NEWEST or is_job(spec)
        file = view.files.newest(use.kind, use.name) if is_newest else view.files.used(use)
        if file is None:
            missing.append(use)
        else:
            found.append(evolve(use, number=file.number))
    if missing:
        raise _missing(view, spec, who or f"service {spec.name}", missing)
    return evolve(spec, task=evolve(spec.task, files=tuple(found)))


def _missing(view: StoreView, spec: ServiceSpec, who: str, uses: Sequence[FileUse]) -> SwarmError:
    named: dict[str, str] = {}
    """Maps each missing file to a remedy."""
    for use in uses:
        what = f"{use.kind.value} {use.name}"
        if view.files.newest(use.kind, use.name) is None:
            named[what] = f"swarm {use.kind.value} create {use.name} FILE"
        else:
            named[f"version {use.number} of {what}"] = f"swarm svc update {spec.name} --{use.kind.value}-add {use.name}"
    text = f"{who} needs {', '.join(named)}, which {'is' if len(named) == 1 else 'are'} not there"
    return SwarmError(ErrorCode.NOT_FOUND, text, {"hint": "; ".join(named.values())})


def still_newest(view: StoreView, spec: ServiceSpec) -> Group:
    """Changes without effect, which the store refuses if a file that the spec wants in its newest version has changed
    since `view`.

    Each takes the file's next number and frees it again, which fails when that number is taken. Without this, a service
    created during a rotation would keep the old content.
    """
    wanted = {name_key(use.kind, use.name): use for use in spec.task.files if use.number == NEWEST}
    claims = [
        ClusterFile(use.kind, use.name, view.files.next_number(use.kind, use.name), b"") for use in wanted.values()
    ]
    return tuple([change for claim in claims for change in (Create(claim), Delete(Kind.FILE, claim.id))])


def _users(view: StoreView, kind: FileKind, name: str) -> list[Service]:
    """The services whose present spec uses the file, by name."""
    return present_users(
        view, view.files.revisions(kind, name), lambda task: any(_names(use, kind, name) for use in task.files)
    )


def _rolling_users(view: StoreView, kind: FileKind, name: str) -> list[Service]:
    """The users that get new content at once. A job takes it with its next run."""
    return [service for service in _users(view, kind, name) if not is_job(service.spec)]


def _is_updating(service: Service, states: Container[UpdateState]) -> bool:
    return service.update_status is not None and service.update_status.state in states


def _has_content(view: StoreView, use: FileUse, file: ClusterFile) -> bool:
    """Whether tasks with this use get the content of `file`."""
    used = view.files.used(use)
    return used is not None and (used.data, used.template, used.driver) == (file.data, file.template, file.driver)


def _names(use: FileUse, kind: FileKind, name: str) -> bool:
    return name_key(use.kind, use.name) == name_key(kind, name)


# --- showing them --------------------------------------------------------------------------------------------------
def _newest(view: StoreView, kind: FileKind, name: str) -> ClusterFile:
    newest = view.files.newest(kind, name)
    if newest is None:
        hint = f"swarm {kind.value} ls lists them, swarm {kind.value} create NAME FILE makes one"
        raise SwarmError(ErrorCode.NOT_FOUND, f"there is no {kind.value} {quoted(name)}", {"hint": hint})
    return newest


def file_view(view: StoreView, kind: FileKind, name: str) -> FileView:
    """Everything about a secret or config except its content. NOT_FOUND when there is none."""
    newest = _newest(view, kind, name)
    users = dict.fromkeys(
        FileUser(
            service.spec.name,
            use.number,
            _has_content(view, use, newest),
            is_updating=_is_updating(service, (*UNDER_WAY, *HALTED)),
        )
        for service in _users(view, kind, name)
        for use in service.spec.task.files
        if _names(use, kind, name)
    )
    return FileView(
        kind,
        newest.name,
        newest.number,
        size_bytes=len(newest.data),
        labels=newest.labels,
        created_at=newest.first_at,
        updated_at=newest.created_at,
        kept=tuple([file.number for file in view.files.versions(kind, name)]),
        users=tuple(users),
        template=newest.template,
        driver=newest.driver,
    )


def describe_files(view: StoreView, kind: FileKind, names: Iterable[str]) -> tuple[FileView, ...]:
    """Return one view of each named file, however often and in whichever case it is named."""
    distinct = {name.casefold(): name for name in names}.values()
    return tuple([file_view(view, kind, name) for name in distinct])


def file_views(view: StoreView, kind: FileKind, shown: ListGuard) -> tuple[FileView, ...]:
    """All files of a kind, in order of creation."""
    newest = {name_key(kind, file.name): file for file in view.files.all() if file.kind is kind}
    return tuple(
        [
            shown(file.id, partial(file_view, view, kind, file.name), partial(_bare_view, file))
            for file in newest.values()
        ]
    )


def _bare_view(file: ClusterFile, why: str) -> FileView:
    return FileView(file.kind, file.name, file.number, len(file.data), file.labels, file.first_at, file.created_at)


def config_content(view: StoreView, name: str, number: FileNumber) -> ConfigContent:
    """The content of one version. NOT_FOUND lists the versions that are kept."""
    newest = _newest(view, FileKind.CONFIG, name)
    versions = {file.number: file for file in view.files.versions(FileKind.CONFIG, name)}
    file = newest if number == NEWEST else versions.get(number)
    if file is None:
        kept = ", ".join(map(str, versions))
        raise SwarmError(ErrorCode.NOT_FOUND, f"config {newest.name} has no version {number}; it has {kept}")
    return ConfigContent(file.number, file.data)
