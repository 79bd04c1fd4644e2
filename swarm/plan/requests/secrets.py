"""Computes the transactions and replies for requests about secrets and configs. Pure.

New content is stored as the next version, together with a new revision of each service that uses the name. It therefore
rolls out like any other update, can fail like one, and can be rolled back.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Sequence
from functools import partial

from attrs import evolve

from swarm.model.changes import Create, Delete, Kind, Transaction, Update
from swarm.model.cluster_files import list_used_files, make_auth_reference, replace_file_versions
from swarm.model.codec.changes import ENTRY_BYTES_MAX, encode_transactions
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.features import Feature
from swarm.model.ids import FileNumber, Instant, NodeId
from swarm.model.ingress.login_files import warn_about_logins
from swarm.model.labels import SHIPPED_LABEL
from swarm.model.objects import ClusterFile, Service, make_name_key
from swarm.model.reports.views import ConfigContent, FileConsumer, FileView, UpdateFileResult
from swarm.model.rules.metadata import MetadataSize, find_metadata_problem, measure_metadata
from swarm.model.rules.secret_rules import TEMPLATE_DRIVER, find_file_problems
from swarm.model.rules.spec_changes import describe_file_changes
from swarm.model.shipped_files import ARCHIVE_MAGIC, estimate_unpacked_bytes
from swarm.model.specs import LATEST_FILE_NUMBER, FileReference, ServiceSpec
from swarm.model.specs.services import is_job
from swarm.model.states import ACTIVE_UPDATE_STATES, PAUSED_UPDATE_STATES, FileKind, UpdateState
from swarm.model.store.view import StoreView
from swarm.model.templates.files import (
    are_basic_file_templates,
    describe_file_error,
    find_file_template_error,
    has_basic_syntax,
)
from swarm.model.text.quote import quote_input
from swarm.model.text.templates import ExpansionBudget
from swarm.plan.ingress.logins import check_login_secret
from swarm.plan.requests.in_use import (
    find_current_consumers,
    find_potential_consumers,
    find_removal_blockers,
    refuse_if_blocked,
)
from swarm.plan.requests.parameters import CreateFileParameters, ListItemGuard, UpdateFileParameters
from swarm.plan.requests.transactions import require_manager_version
from swarm.plan.services.revise import revise_service


# --- changing secrets and configs -----------------------------------------------------------------------------------
def create_file(view: StoreView, request: CreateFileParameters, now: Instant, unpacked_bytes: int = 0) -> Transaction:
    """Return the transaction that stores the first version of a secret or config. See `ClusterFile.unpacked_bytes`."""
    kind, name = request.kind, request.name
    existing = view.files.get_latest(kind, name)
    if existing is not None:
        hint = f"to change its content, run `swarm {kind.value} update {existing.name} FILE`"
        raise SwarmError(ErrorCode.EXISTS, f"{kind.value} {existing.name} already exists", {"hint": hint})
    number = view.files.compute_next_number(kind, name)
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
        unpacked_bytes=_choose_unpacked_bytes(request.data, unpacked_bytes, ()),
    )
    _validate_file(file)
    _validate_template(view, file)
    return (Create(file),)


def _choose_unpacked_bytes(data: bytes, declared_bytes: int, versions: Iterable[ClusterFile]) -> int:
    if declared_bytes > 0:
        return declared_bytes
    # A rollback repeats a stored version. Reuse its size, because an estimate could be far higher.
    repeated = next((version for version in versions if version.data == data), None)
    return estimate_unpacked_bytes(data) if repeated is None else repeated.unpacked_bytes


def update_file(
    view: StoreView, request: UpdateFileParameters, author: NodeId, now: Instant, unpacked_bytes: int = 0
) -> Transaction:
    """Return the transaction that stores the next version of a secret or config and updates the services that use it.

    Each such service that does not have the new content gets a new revision. If the content equals the latest version,
    only revisions are stored: services that were rolled back get the content again, and paused updates resume. The
    transaction is empty if there is nothing to do. Changing only labels affects no service.

    The new file version carries the view's version, so the store rejects it if another service has started using the
    name in the meantime.
    """
    newest = _require_latest_version(view, request.kind, request.name)
    removed, left_out = dict.fromkeys(request.labels_removed), set(request.leave)
    unknown = [key for key in removed if key not in newest.labels]
    if unknown:
        text = f"{newest.kind.value} {newest.name} has no label {', '.join(unknown)}"
        raise SwarmError(ErrorCode.INVALID, text)
    if request.data is not None and SHIPPED_LABEL not in request.labels:
        _refuse_archive_update(view, newest)
    driver = newest.driver if request.driver is None else request.driver
    if request.driver is None and driver and request.data:
        text = f"secret {newest.name} gets its content from driver {newest.driver}; change it in the driver's backend"
        raise SwarmError(
            ErrorCode.INVALID,
            text,
            {"hint": "run `swarm svc update NAME --force` to start new tasks that fetch the content from the driver"},
        )
    volumes = [volume.id for volume in view.volumes.of_drivers.all() if newest.name in volume.spec.secrets.values()]
    if request.driver and volumes and newest.kind is FileKind.SECRET:
        text = f"volume {volumes[0]} uses secret {newest.name}, but a driver provides content only to tasks"
        raise SwarmError(ErrorCode.PRECONDITION, text)
    labels = {key: value for key, value in newest.labels.items() if key not in removed}
    data = newest.data if request.data is None else request.data
    template = newest.template if request.template is None else request.template
    file = evolve(newest, data=data, labels={**labels, **request.labels}, template=template, driver=driver)
    group: Transaction = ()
    if file != newest:
        _validate_file(file, newest)
        _validate_template(view, file)
        number = view.files.compute_next_number(file.kind, file.name)
        file = evolve(file, number=number, created_at=now, version=view.version)
        if data != newest.data:
            versions = view.files.get_versions(file.kind, file.name)
            file = evolve(file, unpacked_bytes=_choose_unpacked_bytes(data, unpacked_bytes, versions))
        group = (Create(file),)
    services = [] if request.data is None else _find_rolling_consumers(view, file.kind, file.name)
    services = [service for service in services if service.spec.name not in left_out]
    for service in services:
        group += _revise_consumer(view, service, file, author, now)
    _check_transaction_size(file, group, len(services))
    return group


def _refuse_archive_update(view: StoreView, file: ClusterFile) -> None:
    """Raise PRECONDITION if a service unpacks the secret or config, which other content would keep from starting."""
    for service in _find_consumers(view, file.kind, file.name):
        if any(use.part and _refers_to(use, file.kind, file.name) for use in service.spec.task.files):
            text = f"{file.kind.value} {file.name} is an archive of local files for service {service.spec.name}"
            raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": "edit the local files, and deploy the stack again"})


def _revise_consumer(view: StoreView, service: Service, file: ClusterFile, author: NodeId, now: Instant) -> Transaction:
    """Return the changes that update a service to this version of a secret or config.

    The result is empty if the service already has the content or is being updated to it.
    """

    def update_use(reference: FileReference) -> FileReference:
        same = not _refers_to(reference, file.kind, file.name) or _refers_to_same_content(view, reference, file)
        return reference if same else evolve(reference, number=file.number)

    before, after = service.spec, replace_file_versions(service.spec, update_use)
    is_mounted = _mounts(before, file.kind, file.name)
    # A halted update gets a new revision even if the spec is unchanged, so that it resumes.
    if after == before and not (is_mounted and _is_updating(service, PAUSED_UPDATE_STATES)):
        return ()
    changes = [*describe_file_changes(before.task, after.task)]
    if after.routes != before.routes:
        check_login_secret(file, before.name)
        changes.append(f"logins from version {file.number} of secret {file.name}")
    note = ", ".join(changes) or f"{file.kind.value} {file.name} again"
    return revise_service(view, service, after, now, author=author, note=note)


def build_update_reply(view: StoreView, request: UpdateFileParameters, transaction: Transaction) -> UpdateFileResult:
    """Build the reply to a file update, including every service that the operator has to wait for."""
    is_new = _creates_file(transaction)
    changed = {change.object.id for change in transaction if isinstance(change, Update)}
    users = [] if request.data is None else _find_rolling_consumers(view, request.kind, request.name)
    services = [service for service in users if service.id in changed or _is_updating(service, ACTIVE_UPDATE_STATES)]
    # Changing a secret that a service uses only for a route's `auth` does not resume its paused update, so waiting for
    # that service would only report its earlier failure.
    services = [
        service
        for service in services
        if _mounts(service.spec, request.kind, request.name) or not _is_updating(service, PAUSED_UPDATE_STATES)
    ]
    return UpdateFileResult(build_file_view(view, request.kind, request.name), is_new, tuple(services))


def build_dry_run_reply(view: StoreView, request: UpdateFileParameters, transaction: Transaction) -> UpdateFileResult:
    """Build the reply to a dry run, including the current state of every service that the update would change."""
    changed = [change.object.id for change in transaction if isinstance(change, Update)]
    services = [
        service for service in _find_rolling_consumers(view, request.kind, request.name) if service.id in changed
    ]
    return UpdateFileResult(
        build_file_view(view, request.kind, request.name), _creates_file(transaction), tuple(services)
    )


def _creates_file(transaction: Transaction) -> bool:
    return any(isinstance(change, Create) and isinstance(change.object, ClusterFile) for change in transaction)


def remove_files(view: StoreView, kind: FileKind, names: Iterable[str]) -> Transaction:
    """Return the transaction that removes these secrets or configs with all their versions."""
    file_names = dict.fromkeys(_require_latest_version(view, kind, name).name for name in names)
    refuse_if_blocked([blocker for name in file_names for blocker in _find_file_removal_blockers(view, kind, name)])
    return tuple([Delete(Kind.FILE, file.id) for name in file_names for file in view.files.get_versions(kind, name)])


def _find_file_removal_blockers(view: StoreView, kind: FileKind, name: str) -> Iterator[tuple[str, str]]:
    """Yield a (reason, hint) pair for each reason why the secret or config cannot be removed."""
    specs = [service.spec for service in _find_consumers(view, kind, name)]
    mounting = [spec.name for spec in specs if _mounts(spec, kind, name)]
    routing = [spec.name for spec in specs if spec.name not in mounting]
    potential = find_potential_consumers(view, view.files.find_name_consumers(kind, name))
    yield from find_removal_blockers(kind.value, name, mounting, [it for it in potential if it not in routing])
    for service in routing:
        yield (
            f"secret {name} has the logins for a route of service {service}",
            f"remove `auth` from the routes of {service}",
        )


def _measure_metadata(file: ClusterFile) -> MetadataSize:
    return measure_metadata(file.labels, [file.driver] if file.driver else [])


def _validate_file(file: ClusterFile, old_file: ClusterFile | None = None) -> None:
    if problem := find_metadata_problem(
        _measure_metadata(file), None if old_file is None else _measure_metadata(old_file)
    ):
        raise SwarmError(ErrorCode.INVALID, problem)
    wrong = find_file_problems(file.kind, file.name, file.data, file.driver)
    if file.template not in ("", TEMPLATE_DRIVER):
        wrong = [*wrong, f"unknown template driver {quote_input(file.template)}: use {TEMPLATE_DRIVER}"]
    if wrong:
        raise SwarmError(ErrorCode.INVALID, "; ".join(wrong))


def _validate_template(view: StoreView, file: ClusterFile) -> None:
    """Raise INVALID if the file is a new template that has a mistake, or PRECONDITION if it is too new for a manager.

    An earlier release may have stored an invalid template. Its labels can still change, and a stack can roll back to it.
    """
    versions = view.files.get_versions(file.kind, file.name)
    if not file.template or any(stored.template and stored.data == file.data for stored in versions):
        return
    if error := find_file_template_error(file.data):
        raise SwarmError(ErrorCode.INVALID, describe_file_error(file.kind, file.name, error))
    if not view.versions.supports(Feature.GO_TEMPLATES):
        specs = [service.spec for service in _find_consumers(view, file.kind, file.name)]
        is_basic = has_basic_syntax(file.data, ExpansionBudget())
        if not is_basic or not all(are_basic_file_templates(spec, [file.data]) for spec in specs):
            require_manager_version(view, Feature.GO_TEMPLATES)


def _check_transaction_size(file: ClusterFile, transaction: Transaction, service_count: int) -> None:
    """Raise INVALID if the new content and all the revisions that use it do not fit in one Raft log entry."""
    size = len(encode_transactions((transaction,))) if transaction else 0
    if size <= ENTRY_BYTES_MAX:
        return
    file_label, new_name = f"{file.kind.value} {file.name}", f"{file.name}-{file.number}"
    raise SwarmError(
        ErrorCode.INVALID,
        f"updating {file_label} and the {service_count} services that use it requires {size} bytes; the "
        f"limit for one change is {ENTRY_BYTES_MAX} bytes",
        {
            "hint": f"run `swarm {file.kind.value} create {new_name} FILE`, then `swarm svc update NAME "
            f"--{file.kind.value}-rm {file.name} --{file.kind.value}-add {new_name}:{file.name}` for one service at a time"
        },
    )


# --- services that use secrets and configs --------------------------------------------------------------------------
def pin_file_versions(view: StoreView, spec: ServiceSpec, subject: str = "") -> ServiceSpec:
    """Return the spec with each secret and config pinned to a version.

    The latest version is used if the spec names no version. A job always gets the latest version, except of
    shipped files.

    Raises NOT_FOUND listing all missing secrets and configs. `subject` is the subject of that error message, and
    defaults to the service. Raises INVALID if a route's `auth` secret has no usable logins.
    """
    if not list_used_files(spec):
        return spec
    pinned: dict[FileReference, FileReference] = {}
    missing: list[FileReference] = []
    for use in list_used_files(spec):
        is_newest = use.number == LATEST_FILE_NUMBER or (is_job(spec) and not view.files.is_shipped(use))
        file = view.files.get_latest(use.kind, use.name) if is_newest else view.files.resolve_reference(use)
        if file is None:
            missing.append(use)
        elif not use.part and SHIPPED_LABEL in file.labels and file.data.startswith(ARCHIVE_MAGIC):
            # An older client drops `part` when it updates a service.
            text = f"{file.kind.value} {file.name} is an archive of local files, and cannot be mounted as a file"
            hint = "mount the local path in a Compose file; if this command is older than the cluster, upgrade it"
            raise SwarmError(ErrorCode.INVALID, text, {"hint": hint})
        else:
            pinned[use] = evolve(use, number=file.number)
    if missing:
        raise _make_missing_files_error(view, spec, subject or f"service {spec.name}", missing)
    for use in dict.fromkeys(pinned[make_auth_reference(route)] for route in spec.routes if route.auth):
        if secret := view.files.resolve_reference(use):
            check_login_secret(secret, spec.name, is_in_use=_has_protected_routes(view, secret, spec.name))
    return replace_file_versions(spec, pinned.__getitem__)


def _has_protected_routes(view: StoreView, secret: ClusterFile, service_name: str) -> bool:
    """Return whether a revision of the service has a route whose `auth` has this content."""
    service = view.get_service_by_name(service_name)
    revisions = () if service is None else view.revisions_of(service.id)
    uses = {make_auth_reference(route) for revision in revisions for route in revision.spec.routes if route.auth}
    return any(_refers_to_same_content(view, use, secret) for use in uses)


def warn_about_login_secrets(view: StoreView, spec: ServiceSpec) -> Iterator[str]:
    """Yield warnings about the doubtful lines in the secrets that protect the spec's routes."""
    for name in sorted({route.auth for route in spec.routes if route.auth}):
        if secret := view.files.get_latest(FileKind.SECRET, name):
            yield from warn_about_logins(name, secret.data)


def _make_missing_files_error(
    view: StoreView, spec: ServiceSpec, subject: str, references: Sequence[FileReference]
) -> SwarmError:
    missing_files: dict[str, str] = {}
    """The command to suggest for each missing secret or config."""
    for use in references:
        file_label = f"{use.kind.value} {use.name}"
        if view.files.get_latest(use.kind, use.name) is None:
            missing_files[file_label] = f"swarm {use.kind.value} create {use.name} FILE"
        elif use not in spec.task.files:
            missing_files[f"version {use.number} of {file_label}"] = f"add the route to service {spec.name} again"
        else:
            missing_files[f"version {use.number} of {file_label}"] = (
                f"swarm svc update {spec.name} --{use.kind.value}-add {use.name}"
            )
    text = f"{subject} needs {', '.join(missing_files)}, which {'does' if len(missing_files) == 1 else 'do'} not exist"
    return SwarmError(ErrorCode.NOT_FOUND, text, {"hint": "; ".join(missing_files.values())})


def build_version_guards(view: StoreView, spec: ServiceSpec) -> Transaction:
    """Return no-op changes that make the transaction fail if one of the spec's secrets or configs has changed since `view`.

    Only secrets and configs that the spec uses at their latest version are guarded. For each of them, a pair of changes
    creates and deletes the next version number, which fails if that number is taken. Without this guard, a service
    created concurrently with a secret rotation would keep the old content.
    """
    unpinned = {
        make_name_key(use.kind, use.name): use for use in list_used_files(spec) if use.number == LATEST_FILE_NUMBER
    }
    claims = [
        ClusterFile(use.kind, use.name, view.files.compute_next_number(use.kind, use.name), b"")
        for use in unpinned.values()
    ]
    return tuple([change for claim in claims for change in (Create(claim), Delete(Kind.FILE, claim.id))])


def _find_consumers(view: StoreView, kind: FileKind, name: str) -> list[Service]:
    """Return the services whose current spec uses the secret or config, sorted by name."""
    return find_current_consumers(
        view,
        view.files.find_name_consumers(kind, name),
        lambda spec: any(_refers_to(use, kind, name) for use in list_used_files(spec)),
    )


def _find_rolling_consumers(view: StoreView, kind: FileKind, name: str) -> list[Service]:
    """Return the services that are updated immediately when the secret or config changes. Jobs are excluded, since they
    get the new content on their next run.
    """
    return [service for service in _find_consumers(view, kind, name) if not is_job(service.spec)]


def _is_updating(service: Service, states: Container[UpdateState]) -> bool:
    return service.update_status is not None and service.update_status.state in states


def _refers_to_same_content(view: StoreView, reference: FileReference, file: ClusterFile) -> bool:
    """Return True if the secret or config version that `reference` names has the same content as `file`."""
    used = view.files.resolve_reference(reference)
    return used is not None and (used.data, used.template, used.driver) == (file.data, file.template, file.driver)


def _mounts(spec: ServiceSpec, kind: FileKind, name: str) -> bool:
    """Return True if the service's tasks receive the secret or config. A route's `auth` secret does not count."""
    return any(_refers_to(use, kind, name) for use in spec.task.files)


def _refers_to(reference: FileReference, kind: FileKind, name: str) -> bool:
    return make_name_key(reference.kind, reference.name) == make_name_key(kind, name)


# --- describing secrets and configs ---------------------------------------------------------------------------------
def _require_latest_version(view: StoreView, kind: FileKind, name: str) -> ClusterFile:
    newest = view.files.get_latest(kind, name)
    if newest is None:
        hint = (
            f"run `swarm {kind.value} ls` to list the {kind.value}s, or `swarm {kind.value} create NAME FILE` to "
            "create one"
        )
        raise SwarmError(ErrorCode.NOT_FOUND, f"there is no {kind.value} {quote_input(name)}", {"hint": hint})
    return newest


def build_file_view(view: StoreView, kind: FileKind, name: str) -> FileView:
    """Describe a secret or config, without its content. Raises NOT_FOUND if it does not exist."""
    newest = _require_latest_version(view, kind, name)
    users = dict.fromkeys(
        FileConsumer(
            service.spec.name,
            use.number,
            _refers_to_same_content(view, use, newest),
            is_updating=_is_updating(service, (*ACTIVE_UPDATE_STATES, *PAUSED_UPDATE_STATES)),
        )
        for service in _find_consumers(view, kind, name)
        for use in list_used_files(service.spec)
        if _refers_to(use, kind, name)
    )
    return FileView(
        kind,
        newest.name,
        newest.number,
        size_bytes=len(newest.data),
        labels=newest.labels,
        created_at=newest.first_at,
        updated_at=newest.created_at,
        kept=tuple([file.number for file in view.files.get_versions(kind, name)]),
        users=tuple(users),
        template=newest.template,
        driver=newest.driver,
    )


def describe_files(view: StoreView, kind: FileKind, names: Iterable[str]) -> tuple[FileView, ...]:
    """Return one view per named file, ignoring duplicate names and differences in case."""
    distinct = {name.casefold(): name for name in names}.values()
    return tuple([build_file_view(view, kind, name) for name in distinct])


def list_file_views(view: StoreView, kind: FileKind, guard: ListItemGuard) -> tuple[FileView, ...]:
    """Return a view of every secret or every config, in order of creation."""
    newest = {make_name_key(kind, file.name): file for file in view.files.all() if file.kind is kind}
    return tuple(
        [
            guard(file.id, partial(build_file_view, view, kind, file.name), partial(_build_fallback_view, file))
            for file in newest.values()
        ]
    )


def _build_fallback_view(file: ClusterFile, error: str) -> FileView:
    return FileView(file.kind, file.name, file.number, len(file.data), file.labels, file.first_at, file.created_at)


def get_config_content(view: StoreView, name: str, number: FileNumber) -> ConfigContent:
    """Return the content of one version of a config. Raises NOT_FOUND listing the versions that still exist."""
    newest = _require_latest_version(view, FileKind.CONFIG, name)
    versions = {file.number: file for file in view.files.get_versions(FileKind.CONFIG, name)}
    file = newest if number == LATEST_FILE_NUMBER else versions.get(number)
    if file is None:
        stored_versions = ", ".join(map(str, versions))
        raise SwarmError(
            ErrorCode.NOT_FOUND,
            f"config {newest.name} has no version {number}; the stored versions are {stored_versions}",
        )
    return ConfigContent(file.number, file.data)
