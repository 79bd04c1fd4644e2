"""Filters the replies that users without the admin role receive, and restores the hidden parts of their updates. Pure.

`veil` applies the allow-list in `user_reply_fields.py`. It fails closed: a field without a verdict is emptied, and a reply
that contains an unlisted class is refused. It visits only the fields that can contain something to hide, and rebuilds
only the objects that do.

Clients change a service by reading its spec and sending it back. `restore_hidden` is therefore the inverse of `veil`
for a deployer's own services: an update must not erase what its author could not see.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import cache, partial
from operator import is_
from typing import Any, TypeVar, get_args, get_origin, get_type_hints

import attrs
from attrs import evolve

from swarm.actors.control.user_reply_fields import (
    SHOWN,
    VERDICTS,
    WITHHELD,
    Filter,
    Reader,
    filter_text,
    is_visible_file,
)
from swarm.model.hidden import HIDDEN, HIDDEN_LOGIN, SAME_LOGIN, get_login, replace_login
from swarm.model.image import registry_of
from swarm.model.specs import ContainerSpec, DriverVolumeSpec, FileUse, Mount, ServiceSpec
from swarm.model.states import FileKind
from swarm.model.text.quote import brief
from swarm.model.users import Access, Person, owns
from swarm.model.volumes.network_shares import LOGIN
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.control import CreateService, ServiceWritten, UpdateService
from swarm.wire.messages.csi_volumes import CreateDriverVolume
from swarm.wire.messages.names import GetNames
from swarm.wire.messages.secrets import ListFiles

T = TypeVar("T")

PUBLIC_NAMES = frozenset({"service", "stack", "node", "task", "network", "volume", "config"})
"""The kinds of `GetNames` that every user sees in full. Of any other kind, users see only their stacks' names."""

_DOCKER_HUB = ("docker.io", "index.docker.io")


def veil(person: Person, message: Any, answer: Any) -> Any:
    """Return the part of a reply, stream item or `SwarmError` that this user may see.

    Raises DENIED if the reply contains a class that the allow-list does not have.
    """
    if person.access is Access.ADMIN:
        return answer
    reader = Reader(person, _find_known_names(message))
    if isinstance(answer, SwarmError):
        return _filter_error(reader, answer)
    if isinstance(message, GetNames):
        return answer if message.what in PUBLIC_NAMES else tuple([name for name in answer if owns(person, name)])
    if isinstance(message, ListFiles):
        answer = tuple([file for file in answer if is_visible_file(person, file)])
    visible = _filter_value(reader, answer)
    if isinstance(message, UpdateService) and message.plan_only:
        return _confirm_login(message, answer, visible)
    return visible


def filter_object(person: Person, value: T) -> T:
    """Return the part of a model object, or of a tuple of them, that a viewer or deployer may see."""
    visible: T = _filter_value(Reader(person), value)
    return visible


def _find_known_names(message: Any) -> frozenset[str]:
    """Return the names and targets of the secrets that the request itself contains, in lower case."""
    if isinstance(message, CreateService | UpdateService):
        names = [name for use in message.spec.task.files for name in (use.name, use.target.rpartition("/")[2])]
        names += [mount.driver_options.get(LOGIN, "") for mount in _get_mounts(message.spec)]
    elif isinstance(message, CreateDriverVolume):
        names = [*message.spec.secrets.values()]
    else:
        return frozenset()
    return frozenset(map(str.casefold, names))


def _filter_error(reader: Reader, error: SwarmError) -> SwarmError:
    text = filter_text(reader, error.text)
    details = {key: filter_text(reader, value) for key, value in error.details.items()}
    return error if (text, details) == (error.text, error.details) else SwarmError(error.code, text, details)


def _confirm_login(request: UpdateService, answer: ServiceWritten, visible: ServiceWritten) -> ServiceWritten:
    """Tell the client if it sent the stored login, so that `stack deploy` can see that nothing would change."""
    login = get_login(request.spec)
    if not login or login != get_login(answer.service.spec):
        return visible
    return evolve(visible, service=evolve(visible.service, spec=replace_login(visible.service.spec, SAME_LOGIN)))


def _filter_value(reader: Reader, value: Any) -> Any:
    """Filter an object or a tuple of objects. Return `value` itself if it contains nothing to hide."""
    if value is None:
        return None
    cls: type = type(value)
    if cls is tuple:
        items = [_filter_value(reader, item) for item in value]
        return value if all(map(is_, items, value)) else tuple(items)
    if cls is ServiceSpec or cls is DriverVolumeSpec:
        reader = Reader(reader.person, reader.known_names, is_owner=owns(reader.person, value.name))
    elif cls is Mount and _is_foreign_volume(reader.person, value):
        reader = Reader(reader.person, reader.known_names, is_owner=False)
    changes = {}
    for name, filter_field in _compile_filters(cls):
        # An empty field hides nothing, and most are empty.
        if (field := getattr(value, name)) and (visible := filter_field(reader, field)) is not field:
            changes[name] = visible
    return evolve(value, **changes) if changes else value


def _is_foreign_volume(person: Person, mount: Mount) -> bool:
    return bool(mount.driver_options and mount.source) and not owns(person, mount.source)


@cache
def _compile_filters(cls: type) -> tuple[tuple[str, Filter], ...]:
    """Return the fields of a class that may need filtering, each with its filter. Raises DENIED for an unlisted class."""
    verdicts = VERDICTS.get(cls)
    if verdicts is None:
        raise SwarmError(ErrorCode.DENIED, f"the reply contains a {cls.__name__}, which only admins may see")
    hints = get_type_hints(cls)
    filters: list[tuple[str, Filter]] = []
    for field in attrs.fields(cls):
        verdict, hint = verdicts.get(field.name, WITHHELD), hints[field.name]
        is_nested = verdict is not WITHHELD and any(map(_needs_filtering, find_classes(hint)))
        if callable(verdict):
            filters.append((field.name, partial(_filter_nested, verdict) if is_nested else verdict))
        elif verdict is not SHOWN:
            filters.append((field.name, partial(_withhold, _make_empty_value(field, hint))))
        elif is_nested:
            filters.append((field.name, _filter_value))
    return tuple(filters)


def _needs_filtering(cls: type) -> bool:
    return cls not in VERDICTS or bool(_compile_filters(cls))


def find_classes(hint: Any) -> Iterator[type]:
    """Yield the attrs classes that a type annotation mentions."""
    if isinstance(hint, type) and attrs.has(hint):
        yield hint
    for argument in get_args(hint):
        yield from find_classes(argument)


def _filter_nested(filter_field: Filter, reader: Reader, value: Any) -> Any:
    return _filter_value(reader, filter_field(reader, value))


def _withhold(empty: Any, reader: Reader, value: Any) -> Any:
    return value if value == empty else empty


def _make_empty_value(field: attrs.Attribute[Any], hint: Any) -> Any:
    """Return the field's default, or the empty value of its type. Fields that are added later always have a default."""
    default: Any = field.default
    if default is attrs.NOTHING:
        return (get_origin(hint) or hint)()
    return default.factory() if hasattr(default, "factory") else default


def restore_hidden(
    person: Person, asked: ServiceSpec, stored: ServiceSpec, history: Iterable[ServiceSpec] = ()
) -> ServiceSpec:
    """Return the spec of an update with the parts of `stored` that `veil` hides from its author.

    - The registry login is kept if `asked` has its placeholder and the image stays in the same registry. An empty
      login removes it, and any other replaces it.
    - Other stacks' secrets stay attached.
    - A mount keeps its hidden login if its options are unchanged. Otherwise this raises INVALID, because the changed
      options could send the password to another server.

    `history` holds the specs of the service's other revisions, whose logins are tied to their registries as well.
    """
    if person.access is Access.ADMIN:
        # The user may have been promoted after reading the spec. A placeholder must never be stored.
        return _restore_login(asked, stored, ()) if get_login(asked) in (HIDDEN_LOGIN, SAME_LOGIN) else asked
    spec = _restore_login(asked, stored, history)
    task = evolve(spec.task, files=_restore_files(person, spec.task.files, stored.task.files))
    if isinstance(task.runtime, ContainerSpec):
        reader = Reader(person, is_owner=owns(person, stored.name))
        mounts = tuple([_restore_mount(reader, mount, _get_mounts(stored)) for mount in task.runtime.mounts])
        task = evolve(task, runtime=evolve(task.runtime, mounts=mounts))
    return evolve(spec, task=task)


def _restore_login(asked: ServiceSpec, stored: ServiceSpec, history: Iterable[ServiceSpec]) -> ServiceSpec:
    login = get_login(asked)
    if login in (HIDDEN_LOGIN, SAME_LOGIN):
        login = get_login(stored)
    # The Docker API front end copies a stored login into the request itself, from the current or the previous revision.
    # So the tie to the registry is checked by value, not only for placeholders.
    registries = {_get_registry(spec) for spec in (stored, *history) if get_login(spec) == login}
    return replace_login(asked, "" if registries and _get_registry(asked) not in registries else login)


def _get_registry(spec: ServiceSpec) -> str:
    runtime = spec.task.runtime
    registry = registry_of(runtime.image) if isinstance(runtime, ContainerSpec) else ""
    return "" if registry in _DOCKER_HUB else registry


def _restore_files(person: Person, asked: tuple[FileUse, ...], stored: tuple[FileUse, ...]) -> tuple[FileUse, ...]:
    if asked == tuple([use for use in stored if is_visible_file(person, use)]):
        return stored  # in the stored order, so that the task compares equal
    # A request that names a hidden secret is authorized as it is written.
    named = {use.name.casefold() for use in asked if use.kind is FileKind.SECRET}
    return (*asked, *[use for use in stored if not is_visible_file(person, use) and use.name.casefold() not in named])


def _restore_mount(reader: Reader, asked: Mount, stored: Iterable[Mount]) -> Mount:
    is_foreign = _is_foreign_volume(reader.person, asked)
    if not any(HIDDEN in value for key, value in asked.driver_options.items() if is_foreign or key == LOGIN):
        return asked
    # Two shares can differ only in their hidden logins, so try the one at the same target first.
    for mount in sorted(stored, key=lambda mount: mount.target != asked.target):
        if mount.driver == asked.driver and _filter_value(reader, mount).driver_options == asked.driver_options:
            return evolve(asked, driver_options=mount.driver_options)
    text = f"cannot change the options of mount {brief(asked.target)}: its login belongs to another stack"
    raise SwarmError(ErrorCode.INVALID, text, {"hint": "use a secret of your own stack, or ask an admin"})


def _get_mounts(spec: ServiceSpec) -> tuple[Mount, ...]:
    runtime = spec.task.runtime
    return runtime.mounts if isinstance(runtime, ContainerSpec) else ()
