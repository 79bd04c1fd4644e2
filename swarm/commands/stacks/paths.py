"""Resolves a stack's project paths against the cluster and this machine, and shows the choices in the plan.

`commands/compose/path_choices.py` makes the decisions.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from functools import cache, partial

from attrs import define, evolve, field

from swarm.classes import frozen
from swarm.commands.common import output
from swarm.commands.common.context import DAEMON_REQUEST_TIMEOUT_S, Context, ExitCode, fail
from swarm.commands.compose.path_choices import (
    SUBPATH_ENGINE_MIN,
    Choice,
    ClusterFacts,
    ExamineSource,
    FilesChoice,
    Refusal,
    VolumeChoice,
    choose_paths,
    describe_import,
    find_stored_volumes,
    get_ending,
)
from swarm.commands.compose.path_mounts import add_records, apply_choices
from swarm.commands.compose.path_records import find_records
from swarm.commands.compose.path_report import PathReport, build_report
from swarm.commands.compose.project_paths import ProjectPath, get_mounts
from swarm.commands.compose.shipping import (
    Shipment,
    SourceTooLargeError,
    find_shipping_problems,
    hide_declared_secrets,
    list_private_digests,
    ship_source,
)
from swarm.commands.compose.stack import Stack
from swarm.commands.stacks.host_paths import fetch_path_locations
from swarm.model.error_causes import ErrorCause, has_cause
from swarm.model.features import Feature
from swarm.model.labels import SHIPPED_LABEL, STACK_LABEL
from swarm.model.objects import Volume
from swarm.model.private_paths import digest_record_marker, merge_digests, was_private
from swarm.model.reports.host_checks import PathLocation
from swarm.model.shipped_files import ArchiveError, UnpackBudget, unpack_archives
from swarm.model.specs import FileReference
from swarm.model.stacks import CopyCheck, PathHistory, PathKind
from swarm.model.states import FileKind
from swarm.model.volumes.project_paths import PATH_LABEL
from swarm.ports.storage.local_sources import LocalSource, examine_source
from swarm.runtime.errors import SwarmError
from swarm.wire.messages.control import ListNodes, ListServices
from swarm.wire.messages.secrets import ListFiles, ReadConfig
from swarm.wire.messages.stacks import CheckPathCopy, ListPathRecords
from swarm.wire.messages.volumes import ListVolumes

COPY_CHECK_TIMEOUT_S = 45.0
"""Seconds to wait while the leader asks all nodes whether they have a host path, and one node then measures its size."""
HELD_BYTES_MAX = 64 << 20
"""The maximum amount of file data that is kept in memory. Paths beyond this limit are read again when they are packed."""


@frozen
class ResolvedStack:
    """A stack that can be deployed, because its project paths have become what was chosen for them."""

    stack: Stack
    choices: Mapping[str, Choice] = field(factory=dict)
    """The choices by the paths' keys. None is a refusal."""
    report: PathReport = PathReport()


@define
class SourceReader:
    """Reads a stack's project paths, and keeps no more of their data in memory than `HELD_BYTES_MAX`."""

    _read: ExamineSource
    sources: dict[str, LocalSource] = field(factory=dict)
    """The paths that were examined, by key."""
    _left_out: dict[str, Collection[str]] = field(factory=dict)
    _held_bytes: int = 0

    def examine(self, path: ProjectPath, left_out: Collection[str]) -> LocalSource:
        """Read a path once, and return its description. The files' data is dropped if it exceeds the memory limit."""
        if path.key not in self.sources:
            source, self._left_out[path.key] = self._read(path, left_out), left_out
            self._held_bytes += source.size_bytes
            self.sources[path.key] = source if self._held_bytes <= HELD_BYTES_MAX else source.drop_data()
        return self.sources[path.key]

    def load(self, path: ProjectPath) -> LocalSource:
        """Return an examined path with its data."""
        source = self.sources[path.key]
        return self._read(path, self._left_out[path.key]) if source.dropped_bytes else source


def resolve_paths(
    context: Context,
    stack: Stack,
    directory: str,
    read_source: ExamineSource | None = None,
    *,
    is_confirmed: bool = False,
) -> ResolvedStack:
    """Decide what the stack's project paths become. If any cannot be deployed, print all reasons and exit.

    `directory` is the project directory. An import passes `read_source`, which is called instead of reading the paths
    on this machine. An import brings its own data, so the path records of a removed stack are then ignored.
    """
    if not stack.paths:
        return ResolvedStack(stack)
    facts, reader = _fetch_facts(context, stack), SourceReader(read_source or partial(_read_local_source, directory))
    history = _fetch_history(context, stack.name)
    facts = evolve(
        facts, records=() if read_source else history.records, private_paths=frozenset(history.private_paths)
    )

    @cache
    def fetch_locations(paths: tuple[str, ...]) -> dict[str, PathLocation]:
        return {it.path: it for it in fetch_path_locations(context, paths).locations}

    def locate(path: str) -> PathLocation | None:
        return fetch_locations(host_paths if path in host_paths else (path,)).get(path)

    records = find_records(stack, facts)
    bound = [
        records[it.key].source for it in stack.paths if it.key in records and records[it.key].kind is PathKind.BIND
    ]
    host_paths = tuple(dict.fromkeys([*(it.path for it in stack.paths), *bound]))
    check_copy, is_confirmed = partial(_check_copy, context, stack.name), is_confirmed or read_source is not None
    choices = choose_paths(stack, facts, reader.examine, locate, check_copy, is_confirmed=is_confirmed)
    hide = partial(_hide_private_files, context, stack, facts)
    choices, shipments, private_paths = _pack(stack, facts, choices, reader, hide)
    _exit_if_refused(list(_list_problems(stack, choices, shipments)))
    resolved = add_records(
        apply_choices(stack, choices, shipments, find_stored_volumes(stack, facts)), choices, records
    )
    resolved = evolve(resolved, private_paths=private_paths)
    return ResolvedStack(resolved, choices, build_report(stack, facts, choices, shipments, reader.sources, locate))


def _read_local_source(directory: str, path: ProjectPath, left_out: Collection[str]) -> LocalSource:
    start = path.path.removesuffix(get_ending(path.key)) or "/"
    source = examine_source(path.path, directory, start=start, left_out=left_out, allows_databases=path.is_read_only)
    return evolve(source, is_unshippable_file=bool(source.problem) and not os.path.isdir(path.path))


def _fetch_history(context: Context, name: str) -> PathHistory:
    try:
        return context.ask_or_raise(ListPathRecords(name), DAEMON_REQUEST_TIMEOUT_S)
    except SwarmError as error:
        return PathHistory() if has_cause(error, ErrorCause.UNKNOWN_MESSAGE) else fail(error)


def _check_copy(context: Context, name: str, source: str, volume: str) -> CopyCheck:
    try:
        return context.ask_or_raise(CheckPathCopy(name, source, volume), COPY_CHECK_TIMEOUT_S)
    except SwarmError as error:
        if not has_cause(error, ErrorCause.UNKNOWN_MESSAGE):
            fail(error)
    obstacle = "a node runs an older version of swarm"
    return CopyCheck(obstacle=obstacle, remedy="complete the upgrade first", is_permanent=True)


def _may_have_data(volume: Volume) -> bool:
    directories = [it for it in volume.directories if it.is_mounted_path]
    is_unreported = not set(volume.nodes) <= {it.node_id for it in directories}
    return is_unreported or any(not it.is_empty for it in directories if not volume.homes or it.node_id in volume.nodes)


def _fetch_facts(context: Context, stack: Stack) -> ClusterFacts:
    specs = [view.service.spec for view in context.ask(ListServices())]
    mounts = [mount for spec in specs for mount in get_mounts(spec)]
    files = [view for kind in FileKind for view in context.ask(ListFiles(kind))]
    descriptions = [view.node.description for view in context.ask(ListNodes())]
    engines = [description.engine_version.partition(".")[0] for description in descriptions]
    volumes = [view.volume for view in context.ask(ListVolumes())]
    shipped = {
        view.name for view in files if SHIPPED_LABEL in view.labels and view.labels.get(STACK_LABEL) == stack.name
    }
    return ClusterFacts(
        tuple([spec for spec in specs if spec.labels.get(STACK_LABEL) == stack.name]),
        {volume.name: volume.project_path for volume in volumes},
        frozenset(mount.source for mount in mounts if mount.labels.get(STACK_LABEL, stack.name) != stack.name),
        {view.name: view.name in shipped for view in files},
        any(it.hostname and it.version < Feature.PROJECT_PATHS for it in descriptions),
        frozenset(int(major) >= SUBPATH_ENGINE_MIN for major in engines if major.isdecimal()),
        any(it.is_held and it.version < Feature.PROJECT_PATHS for it in descriptions),
        filled_volumes=frozenset(volume.name for volume in filter(_may_have_data, volumes)),
        shipped_secrets=frozenset(view.name for view in files if view.kind is FileKind.SECRET) & shipped,
    )


def _hide_private_files(
    context: Context, stack: Stack, facts: ClusterFacts, key: str, name: str, source: LocalSource
) -> LocalSource:
    """Return `source` with more files marked private, so that they are shipped in a secret instead of a config.

    A file is marked if it has the same content as one of the stack's secrets, or if an earlier deploy shipped it as
    private or may have done so. `key` is the project path, such as `./conf`, and `name` is the name of the configs and
    secrets that hold its files.
    """
    source = hide_declared_secrets(source, stack.files)
    if facts.private_paths:
        source = source.hide(lambda entry: was_private(facts.private_paths, key, entry.path))
    if name not in facts.shipped_secrets or digest_record_marker(key) in facts.private_paths:
        return source
    # An older version has shipped a secret without recording its files. A secret cannot be read back, so only the
    # files in the deployed configs are known to be public.
    mounts = {
        frozenset(evolve(use, target="") for use in spec.task.files if use.name in (name, f"{name}.part{use.part}"))
        for spec in facts.services
    }
    for uses in filter(None, mounts):
        source = _hide_unless_deployed_as_public(source, uses, _fetch_public_entries(context, uses))
    return source if any(mounts) else source.hide(lambda entry: True)


def _hide_unless_deployed_as_public(
    source: LocalSource, uses: Collection[FileReference], public: Mapping[bytes, bytes]
) -> LocalSource:
    if any(use.kind is FileKind.SECRET for use in uses):
        return source.hide(lambda entry: entry.path not in public)
    # The mount has no secret, so the stack's secret belongs to another release, and any file may have become private
    # since. Keep a file public only if the deployed config has the same content.
    return source.hide(lambda entry: public.get(entry.path) != entry.data)


def _fetch_public_entries(context: Context, uses: Collection[FileReference]) -> dict[bytes, bytes]:
    """Return the data of each entry in the configs that hold one source, by its path. A damaged archive has none."""
    configs = sorted((use for use in uses if use.kind is FileKind.CONFIG), key=lambda use: use.part)
    data = b"".join(context.ask(ReadConfig(use.name, use.number)).data for use in configs)
    if configs and not configs[0].part:
        return {b"": data}
    try:
        return {entry.path: entry.data for entry in unpack_archives([data], UnpackBudget())}
    except ArchiveError:
        return {}


def _pack(
    stack: Stack,
    facts: ClusterFacts,
    choices: Mapping[str, Choice],
    reader: SourceReader,
    hide: Callable[[str, str, LocalSource], LocalSource],
) -> tuple[dict[str, Choice], dict[str, Shipment], tuple[str, ...]]:
    """Pack the project paths that are shipped as files. Return the choices, the shipments and the private files'
    digests.

    The choice for a source that cannot be packed is replaced with a refusal. `hide(key, name, source)` marks additional
    files as private; see `_hide_private_files`.

    Packing is slow, so it ends as soon as a limit of a service or of the stack is exceeded. The remaining shipments are
    then empty, and `find_shipping_problems` reports the limit.
    """
    result, digests = dict(choices), list[str]()
    shipped = [(path, choice) for path in stack.paths if isinstance(choice := choices[path.key], FilesChoice)]
    shipments = {path.key: Shipment(choice.source, (), ()) for path, choice in shipped}
    for path, choice in shipped:
        if any(find_shipping_problems(_map_mounted(stack, shipments))):
            break
        source = hide(path.key, choice.name, reader.load(path))
        digests += list_private_digests(source, path.key)
        try:
            result[path.key], shipments[path.key] = _pack_path(stack, path, choice, source)
        except SourceTooLargeError as error:
            result[path.key] = Refusal(str(error), describe_import(stack, facts, path, choice.source))
    return result, shipments, merge_digests((), digests)


def _pack_path(stack: Stack, path: ProjectPath, choice: FilesChoice, source: LocalSource) -> tuple[Choice, Shipment]:
    if (source.kind, source.size_bytes) != (choice.source.kind, choice.source.size_bytes):
        return Refusal("changed while it was being read", "deploy again"), Shipment(choice.source, (), ())
    shipment = ship_source(source, stack.name, choice.name)
    files = [evolve(it, labels={**it.labels, PATH_LABEL: path.key}) for it in shipment.files]  # for `stack export`
    return choice, evolve(shipment, source=choice.source, files=tuple(files))


def _map_mounted(stack: Stack, shipments: Mapping[str, Shipment]) -> dict[str, list[Shipment]]:
    """Return, for each service, the shipment of each of its mounts."""
    mounted: dict[str, list[Shipment]] = {}
    for path in (it for it in stack.paths if it.key in shipments):
        for use in path.uses:
            mounted.setdefault(use.service, []).append(shipments[path.key])
    return mounted


def _list_problems(
    stack: Stack, choices: Mapping[str, Choice], shipments: Mapping[str, Shipment]
) -> Iterator[tuple[str, str]]:
    """Yield the message and the remedy, if any, of each problem."""
    configured: dict[str, str] = {}
    for path in stack.paths:
        match choices[path.key]:
            case Refusal(reason, remedy):
                yield f"{path.where}: {path.key} {reason}", remedy
            case VolumeChoice(volume) if path.copies or path.backups:
                if (other := configured.setdefault(volume, path.key)) != path.key:
                    yield f"{other} and {path.key} share volume {volume}", "give only one of them x-backup or x-copies"
    for service, text in find_shipping_problems(_map_mounted(stack, shipments)):
        yield f"service {service}: {text}" if service else text, ""


def _exit_if_refused(problems: Sequence[tuple[str, str]]) -> None:
    for text, remedy in problems:
        output.note(f"error: {text}")
        if remedy:
            output.note(f"hint: {remedy}")
    if problems:
        raise SystemExit(int(ExitCode.FAILED))
