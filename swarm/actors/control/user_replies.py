"""Filters the replies that non-admin users receive, and restores the hidden parts of their updates. Pure.

`filter_reply` applies the marks of `model/visibility.py`. It fails closed: a field without a mark is emptied, and a
reply that contains a class without any is refused. It visits only the fields that can contain something to hide, and
rebuilds only the objects that do.

Clients change a service by reading its spec and sending it back. `restore_hidden_fields` is therefore the inverse of
`filter_reply` for a deployer's own services: an update must not erase what its author could not see.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import cache, partial
from operator import is_
from typing import Any, TypeVar, get_args, get_origin, get_type_hints

import attrs
from attrs import evolve

from swarm.actors.control.user_reply_fields import (
    FIELD_FILTERS,
    FieldFilter,
    ReplyRecipient,
    filter_text,
    is_visible_file,
)
from swarm.model.hidden import (
    HIDDEN_PLACEHOLDER,
    HIDDEN_REGISTRY_AUTH,
    UNCHANGED_REGISTRY_AUTH,
    get_registry_auth,
    replace_registry_auth,
)
from swarm.model.image import get_registry_host
from swarm.model.specs import ContainerSpec, CsiVolumeSpec, FileReference, Mount, Route, ServiceSpec
from swarm.model.states import FileKind
from swarm.model.text.quote import truncate_input
from swarm.model.users import User, UserRole, owns_name
from swarm.model.visibility import Visibility, read_marks
from swarm.model.volumes.network_shares import CREDENTIALS_OPTION
from swarm.plan.requests.anonymous_volumes import owns_anonymous_volume
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.control import CreateService, ServiceWriteResult, UpdateService
from swarm.wire.messages.csi_volumes import CreateCsiVolume
from swarm.wire.messages.data_mounts import ListAnonymousVolumes
from swarm.wire.messages.image_uploads import CompleteUpload
from swarm.wire.messages.images import LookUpImage, SpreadImage
from swarm.wire.messages.names import GetNames
from swarm.wire.messages.one_off import RemoveOneOffTask
from swarm.wire.messages.secrets import ListFiles
from swarm.wire.messages.users import RevokeAccessTokens

T = TypeVar("T")

PUBLIC_NAME_KINDS = frozenset({"service", "stack", "node", "task", "network", "volume", "config", "backup-target"})
"""The object kinds for which `GetNames` returns all names to every user. For any other kind, users see only the names
in their own stacks.
"""

_DOCKER_HUB_HOSTS = ("docker.io", "index.docker.io")


def filter_reply(user: User, message: Any, reply: Any) -> Any:
    """Return the part of a reply, stream item or `SwarmError` that this user may see.

    Raises DENIED if the reply contains a class that declares no `Visibility` for any of its fields.
    """
    if user.access is UserRole.ADMIN:
        return reply
    reader = ReplyRecipient(user, _find_requested_secret_names(message))
    if isinstance(reply, SwarmError):
        return _filter_error(reader, reply)
    if isinstance(message, GetNames):
        return reply if message.what in PUBLIC_NAME_KINDS else tuple([name for name in reply if owns_name(user, name)])
    if isinstance(message, CompleteUpload | LookUpImage | SpreadImage):
        return reply  # a digest or node names, which `swarm image ls` shows to every user
    if isinstance(message, RemoveOneOffTask | RevokeAccessTokens):
        return reply  # the IDs of a task or of tokens that the user owns
    if isinstance(message, ListFiles):
        reply = tuple([file for file in reply if is_visible_file(user, file)])
    if isinstance(message, ListAnonymousVolumes):
        reply = tuple([volume for volume in reply if owns_anonymous_volume(user, volume.service, volume.stack)])
    visible = _filter_value(reader, reply)
    if isinstance(message, UpdateService) and message.plan_only:
        return _mark_unchanged_credentials(message, reply, visible)
    return visible


def filter_object(user: User, value: T) -> T:
    """Return the part of a model object, or of a tuple of them, that a viewer or deployer may see."""
    visible: T = _filter_value(ReplyRecipient(user), value)
    return visible


def _find_requested_secret_names(message: Any) -> frozenset[str]:
    """Return the names and targets of the secrets that the request itself contains, in lower case."""
    if isinstance(message, CreateService | UpdateService):
        names = [name for use in message.spec.task.files for name in (use.name, use.target.rpartition("/")[2])]
        names += [mount.driver_options.get(CREDENTIALS_OPTION, "") for mount in _get_mounts(message.spec)]
        names += [route.auth for route in message.spec.routes]
    elif isinstance(message, CreateCsiVolume):
        names = [*message.spec.secrets.values()]
    else:
        return frozenset()
    return frozenset(map(str.casefold, names))


def _filter_error(recipient: ReplyRecipient, error: SwarmError) -> SwarmError:
    text = filter_text(recipient, error.text)
    details = {key: filter_text(recipient, value) for key, value in error.details.items()}
    return error if (text, details) == (error.text, error.details) else SwarmError(error.code, text, details)


def _mark_unchanged_credentials(
    request: UpdateService, reply: ServiceWriteResult, filtered_reply: ServiceWriteResult
) -> ServiceWriteResult:
    """Return the filtered dry-run reply, with a flag set if the client's registry credentials equal the stored credentials.

    `stack deploy` cannot read the stored credentials, so it relies on this flag to detect that nothing changed.
    """
    login = get_registry_auth(request.spec)
    if not login or login != get_registry_auth(reply.service.spec):
        return filtered_reply
    return evolve(
        filtered_reply,
        service=evolve(
            filtered_reply.service, spec=replace_registry_auth(filtered_reply.service.spec, UNCHANGED_REGISTRY_AUTH)
        ),
    )


def _filter_value(recipient: ReplyRecipient, value: Any) -> Any:
    """Filter an object or a tuple of objects. Return `value` itself if it contains nothing to hide."""
    if value is None:
        return None
    cls: type = type(value)
    if cls is tuple:
        items = [_filter_value(recipient, item) for item in value]
        return value if all(map(is_, items, value)) else tuple(items)
    if cls is ServiceSpec or cls is CsiVolumeSpec:
        recipient = ReplyRecipient(
            recipient.person, recipient.known_names, is_owner=owns_name(recipient.person, value.name)
        )
    elif cls is Mount and _is_foreign_volume(recipient.person, value):
        recipient = ReplyRecipient(recipient.person, recipient.known_names, is_owner=False)
    changes = {}
    for name, filter_field in _compile_filters(cls):
        # An empty field hides nothing, and most are empty.
        if (field := getattr(value, name)) and (visible := filter_field(recipient, field)) is not field:
            changes[name] = visible
    return evolve(value, **changes) if changes else value


def _is_foreign_volume(user: User, mount: Mount) -> bool:
    return bool(mount.driver_options and mount.source) and not owns_name(user, mount.source)


@cache
def _compile_filters(cls: type) -> tuple[tuple[str, FieldFilter], ...]:
    """Return the fields of a class that may need filtering, each with its filter. Raises DENIED for an unmarked class."""
    if not _is_marked(cls):
        raise SwarmError(ErrorCode.DENIED, f"the reply contains a {cls.__name__}, which only admins may see")
    hints, marks = get_type_hints(cls), read_marks(cls, Visibility)
    filters: list[tuple[str, FieldFilter]] = []
    for field in attrs.fields(cls):
        mark, hint = marks.get(field.name, Visibility.WITHHELD), hints[field.name]
        is_nested = mark is not Visibility.WITHHELD and any(map(_needs_filtering, find_attrs_classes(hint)))
        if filter_field := FIELD_FILTERS.get(mark):
            filters.append((field.name, partial(_filter_nested, filter_field) if is_nested else filter_field))
        elif mark is not Visibility.SHOWN:
            filters.append((field.name, partial(_withhold_field, _make_empty_value(field, hint))))
        elif is_nested:
            filters.append((field.name, _filter_value))
    return tuple(filters)


@cache
def _is_marked(cls: type) -> bool:
    """Return True if a field of the class has a visibility, or if it has no fields to hide."""
    return attrs.has(cls) and (not attrs.fields(cls) or bool(read_marks(cls, Visibility)))


def _needs_filtering(cls: type) -> bool:
    return not _is_marked(cls) or bool(_compile_filters(cls))


def find_attrs_classes(hint: Any) -> Iterator[type]:
    """Yield the attrs classes that a type annotation mentions."""
    if isinstance(hint, type) and attrs.has(hint):
        yield hint
    for argument in get_args(hint):
        yield from find_attrs_classes(argument)


def _filter_nested(filter_field: FieldFilter, recipient: ReplyRecipient, value: Any) -> Any:
    return _filter_value(recipient, filter_field(recipient, value))


def _withhold_field(empty_value: Any, recipient: ReplyRecipient, value: Any) -> Any:
    return value if value == empty_value else empty_value


def _make_empty_value(field: attrs.Attribute[Any], hint: Any) -> Any:
    """Return the field's default, or the empty value of its type if it has no default. Any field added in a later
    release has a default.
    """
    default: Any = field.default
    if default is attrs.NOTHING:
        return (get_origin(hint) or hint)()
    return default.factory() if hasattr(default, "factory") else default


def restore_hidden_fields(
    user: User, requested_spec: ServiceSpec, stored_spec: ServiceSpec, history: Iterable[ServiceSpec] = ()
) -> ServiceSpec:
    """Return the requested spec of an update, after restoring the parts of `stored_spec` that `filter_reply` hides from
    the update's author.

    - The registry credentials are kept if `requested_spec` has their placeholder and the image stays in the same
      registry. Empty credentials remove them, and any others replace them.
    - Other stacks' secrets stay attached.
    - A route whose `auth` is the placeholder gets the stored `auth` secret of the same host, never of another host.
    - A mount keeps its hidden login if its options are unchanged. Otherwise this raises INVALID, because the changed
      options could send the password to another server.

    `history` holds the specs of the service's other revisions, whose credentials are also tied to their registries.
    """
    if user.access is UserRole.ADMIN:
        # The user may have been promoted after reading the spec. A placeholder must never be stored.
        return (
            _restore_registry_credentials(requested_spec, stored_spec, ())
            if get_registry_auth(requested_spec) in (HIDDEN_REGISTRY_AUTH, UNCHANGED_REGISTRY_AUTH)
            else requested_spec
        )
    spec = _restore_registry_credentials(requested_spec, stored_spec, history)
    task = evolve(spec.task, files=_restore_hidden_file_references(user, spec.task.files, stored_spec.task.files))
    if isinstance(task.runtime, ContainerSpec):
        reader = ReplyRecipient(user, is_owner=owns_name(user, stored_spec.name))
        mounts = tuple(
            [_restore_mount_credentials(reader, mount, _get_mounts(stored_spec)) for mount in task.runtime.mounts]
        )
        task = evolve(task, runtime=evolve(task.runtime, mounts=mounts))
    return evolve(spec, task=task, routes=_restore_hidden_auth(spec.routes, stored_spec.routes))


def _restore_hidden_auth(requested_routes: tuple[Route, ...], stored_routes: tuple[Route, ...]) -> tuple[Route, ...]:
    protected = {route.host: route for route in stored_routes if route.auth}
    return tuple(
        [
            evolve(route, auth=stored.auth, auth_number=stored.auth_number)
            if route.auth == HIDDEN_PLACEHOLDER and (stored := protected.get(route.host)) is not None
            else route
            for route in requested_routes
        ]
    )


def _restore_registry_credentials(
    requested_spec: ServiceSpec, stored_spec: ServiceSpec, history: Iterable[ServiceSpec]
) -> ServiceSpec:
    login = get_registry_auth(requested_spec)
    if login in (HIDDEN_REGISTRY_AUTH, UNCHANGED_REGISTRY_AUTH):
        login = get_registry_auth(stored_spec)
    # The Docker API front end copies a stored login into the request itself, from the current or the previous revision.
    # So the tie to the registry is checked by value, not only for placeholders.
    registries = {_get_registry(spec) for spec in (stored_spec, *history) if get_registry_auth(spec) == login}
    return replace_registry_auth(
        requested_spec, "" if registries and _get_registry(requested_spec) not in registries else login
    )


def _get_registry(spec: ServiceSpec) -> str:
    runtime = spec.task.runtime
    registry = get_registry_host(runtime.image) if isinstance(runtime, ContainerSpec) else ""
    return "" if registry in _DOCKER_HUB_HOSTS else registry


def _restore_hidden_file_references(
    user: User, requested_files: tuple[FileReference, ...], stored_files: tuple[FileReference, ...]
) -> tuple[FileReference, ...]:
    if requested_files == tuple([use for use in stored_files if is_visible_file(user, use)]):
        return stored_files  # in the stored order, so that the task compares equal
    # A request that names a hidden secret is authorized as it is written.
    requested_names = {use.name.casefold() for use in requested_files if use.kind is FileKind.SECRET}
    return (
        *requested_files,
        *[use for use in stored_files if not is_visible_file(user, use) and use.name.casefold() not in requested_names],
    )


def _restore_mount_credentials(
    recipient: ReplyRecipient, requested_mount: Mount, stored_mounts: Iterable[Mount]
) -> Mount:
    is_foreign = _is_foreign_volume(recipient.person, requested_mount)
    if not any(
        HIDDEN_PLACEHOLDER in value
        for key, value in requested_mount.driver_options.items()
        if is_foreign or key == CREDENTIALS_OPTION
    ):
        return requested_mount
    # Two shares can differ only in their hidden logins, so try the one at the same target first.
    for mount in sorted(stored_mounts, key=lambda mount: mount.target != requested_mount.target):
        if (
            mount.driver == requested_mount.driver
            and _filter_value(recipient, mount).driver_options == requested_mount.driver_options
        ):
            return evolve(requested_mount, driver_options=mount.driver_options)
    text = (
        f"cannot change the options of mount {truncate_input(requested_mount.target)}: the mount's credentials "
        "belong to another stack"
    )
    raise SwarmError(ErrorCode.INVALID, text, {"hint": "use one of your own stack's secrets, or ask an admin"})


def _get_mounts(spec: ServiceSpec) -> tuple[Mount, ...]:
    runtime = spec.task.runtime
    return runtime.mounts if isinstance(runtime, ContainerSpec) else ()
