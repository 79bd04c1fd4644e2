"""Words the choices for a stack's project paths, as rows, notes and warnings of its plan. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping

from attrs import evolve, field

from swarm.classes import frozen
from swarm.commands.compose.keys import SELINUX_HINT
from swarm.commands.compose.path_choices import (
    BindChoice,
    Choice,
    ClusterFacts,
    FilesChoice,
    LocatePath,
    VolumeChoice,
    format_import_command,
    name_volume,
)
from swarm.commands.compose.path_records import find_records
from swarm.commands.compose.project_paths import PathKind, ProjectPath, find_subpath, format_setting
from swarm.commands.compose.shipping import Shipment
from swarm.commands.compose.stack import Stack
from swarm.model.holds import FINALIZE_COMMAND
from swarm.model.path_records import map_used_places
from swarm.model.reports.releases import DeployResult
from swarm.model.specs import BIND_CREATE_SOURCE
from swarm.model.stacks import PathRecord, ReleaseStep, StepStage, StepVerb
from swarm.ports.storage.local_sources import LocalSource, SourceKind

_WITHOUT_CONTENT = (SourceKind.MISSING, SourceKind.EMPTY)
_FILE_NAME_PATTERN = re.compile(
    r".*(\.(conf|cnf|cfg|ini|ya?ml|json|toml|xml|env|sh|sql|py|php|js|txt|pem|crt|key|sock|sqlite3?)|Caddyfile)"
)
"""The names that usually belong to files. Docker Compose creates a directory for them too, if they are missing."""


@frozen
class PathReport:
    """What a plan says about the project paths. A choice is announced when it is made, and not on every deploy."""

    new_volumes: tuple[ReleaseStep, ...] = ()
    shipped: Mapping[tuple[str, str], ReleaseStep] = field(factory=dict)
    """The row that stands for each config and secret of a shipped path, by kind and name."""
    notes: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()
    risks: tuple[str, ...] = ()
    """The warnings that a user on a terminal must confirm, because a service may start without its data."""
    unknown_paths: tuple[str, ...] = ()
    """The risks that a script must confirm too. A node that may have the path did not respond, and the choice is final."""

    def add_to(self, result: DeployResult) -> DeployResult:
        """Return the result as it is shown. Its steps are no longer those that the cluster applies."""
        rows = {(step.kind, step.name): step for step in (self.new_volumes if result.steps else ())}
        steps: list[ReleaseStep] = []
        for step in result.steps:
            if (row := self.shipped.get((step.kind, step.name))) is None:
                steps.append(step)
            else:
                rows[row.kind, row.name] = row
        return evolve(
            result,
            steps=(*rows.values(), *steps),
            warnings=(*self.warnings, *result.warnings),
            notes=(*self.notes, *result.notes),
        )


def build_report(
    stack: Stack,
    facts: ClusterFacts,
    choices: Mapping[str, Choice],
    shipments: Mapping[str, Shipment],
    contents: Mapping[str, LocalSource],
    locate: LocatePath,
) -> PathReport:
    """Return the report on choices without refusals. `contents` has the paths that were examined, by key."""
    records, used = find_records(stack, facts), map_used_places(facts.services)
    existing = {*facts.volumes, *(it.source for it in records.values() if it.kind is PathKind.VOLUME)}
    copied = {it.volume for it in choices.values() if isinstance(it, VolumeChoice) and it.copy is not None}
    volumes, shipped = dict[str, ReleaseStep](), dict[tuple[str, str], ReleaseStep]()
    notes, warnings, risks, unknown = list[str](), list[str](), list[str](), list[str]()
    for path in stack.paths:
        record, source = records.get(path.key), contents.get(path.key)
        deployed = record if record is not None and record.place in used else None
        match choice := choices[path.key]:
            case VolumeChoice() if choice.copy is not None:
                notes.append(f"{choice.origin} on {choice.copy.hostname} is kept, but no longer updated")
                if choice.volume in facts.filled_volumes:
                    warnings.append(
                        f"the copy of {choice.origin} replaces the earlier data of volume {choice.volume}, which is "
                        f"kept as {choice.volume}.lost-DATE"
                    )
            case VolumeChoice():
                if choice.volume not in existing | copied:
                    text = f"for {choice.root}"
                    volumes[choice.volume] = ReleaseStep(
                        StepVerb.CREATE, "volume", choice.volume, text, StepStage.RESOURCES
                    )
                    if record is None or record.kind is not PathKind.BIND:
                        risks += _warn_about_local_data(path, choice, source)
                    unknown += _warn_about_unknown_nodes(path, choice, locate)
                notes += _describe_volume(path, choice, deployed, source, exists=choice.volume in existing)
                warnings += _warn_about_missing_file(path, choice, source)
            case FilesChoice():
                row = _build_files_row(path, shipments[path.key], is_new=choice.name not in facts.files)
                shipped |= {(file.kind.value, file.name): row for file in shipments[path.key].files}
                warnings += [f"{path.where}: {path.key} {text}" for text in choice.source.warnings]
                if deployed is None:
                    notes += _describe_read_only_copy(stack, facts, path, choice.source)
            case BindChoice():
                notes += _describe_bind(facts, path, choice, record, locate)
                warnings += _warn_about_unused_data(stack, facts, path, choice, source, locate)
                warnings += [f"{path.where}: options z and Z are ignored: {SELINUX_HINT}"] * path.has_selinux_option
        if not isinstance(choice, BindChoice) and (
            ignored := sorted({option for use in path.uses for option in use.options} - {BIND_CREATE_SOURCE})
        ):
            warnings.append(f"{path.where}: option {ignored[0]} is ignored, because {path.key} is not a bind mount")
        if deployed is None or (isinstance(choice, VolumeChoice) and choice.origin):
            warnings += _warn_about_separate_content(stack, path, choices)
    if volumes:
        notes.append("the volume for a path starts empty, and belongs to the user of the first container that uses it")
    return PathReport(
        tuple(volumes.values()), shipped, tuple(notes), tuple(dict.fromkeys(warnings)), tuple(risks), tuple(unknown)
    )


def _build_files_row(path: ProjectPath, shipment: Shipment, *, is_new: bool) -> ReleaseStep:
    source, first = shipment.source, shipment.files[0]
    details = [source.summary] * source.is_directory + ["read-only"] * any(not use.is_read_only for use in path.uses)
    text = f"from {path.key}" + (f" ({', '.join(details)})" if details else "")
    kind = "files" if source.is_directory else first.kind.value
    return ReleaseStep(StepVerb.CREATE if is_new else StepVerb.UPDATE, kind, first.name, text, StepStage.RESOURCES)


def _describe_read_only_copy(
    stack: Stack, facts: ClusterFacts, path: ProjectPath, source: LocalSource
) -> Iterator[str]:
    """Yield how to make a shipped directory writable. Its content may be leftovers in a data directory."""
    if path.kind is None and source.is_directory and not all(use.is_read_only for use in path.uses):
        command = format_import_command(path, source, name_volume(stack, facts, path.key))
        yield (
            f"{path.key} is read-only; if a service writes to it, set {format_setting(path.key, PathKind.VOLUME)}, "
            f"and keep its content with `{command}` while nothing writes to it"
        )


def _describe_volume(
    path: ProjectPath, choice: VolumeChoice, deployed: PathRecord | None, source: LocalSource | None, *, exists: bool
) -> Iterator[str]:
    if deployed is None or deployed.kind is not PathKind.VOLUME or deployed.source != choice.volume:
        if choice.subpath:
            yield f"{path.key} is {choice.describe()}, which holds {choice.root}"
        elif exists:
            yield f"{path.key} is the existing volume {choice.volume}"
    if path.kind is None and source is not None and source.kind is SourceKind.DIRECTORY:
        yield (
            f"the files in {path.key} on this machine are not deployed, because it is stored in volume {choice.volume}; "
            f"to ship them instead of its data, set {format_setting(path.key, PathKind.FILES)}"
        )


def _warn_about_local_data(path: ProjectPath, choice: VolumeChoice, source: LocalSource | None) -> Iterator[str]:
    """Yield a warning if a new volume takes the place of a directory that has data."""
    if source is not None and source.kind not in _WITHOUT_CONTENT and not choice.subpath:
        yield (
            f"volume {choice.volume} starts empty, without the content of {path.key}; to keep that, first stop "
            f"whatever writes to it, and run `{format_import_command(path, source, choice.volume)}`"
        )


def _warn_about_unknown_nodes(path: ProjectPath, choice: VolumeChoice, locate: LocatePath) -> Iterator[str]:
    """Yield a warning if a path became a new volume although a node may have it."""
    if path.kind is None and (location := locate(path.path)) is not None and location.unknown_nodes:
        yield (
            f"volume {choice.volume} starts empty, but {', '.join(location.unknown_nodes)} did not respond and may have "
            f"{path.path}; to use that directory, set {format_setting(path.key, PathKind.BIND)}, or else `{PathKind.VOLUME}`"
        )


def _warn_about_missing_file(path: ProjectPath, choice: VolumeChoice, source: LocalSource | None) -> Iterator[str]:
    is_missing = source is not None and source.kind is SourceKind.MISSING
    if path.kind is None and is_missing and _FILE_NAME_PATTERN.fullmatch(path.key):
        yield (
            f"{path.where}: {path.key} does not exist, so it is a directory in volume {choice.volume}; "
            "if it should be a file, create it and deploy again"
        )


def _describe_bind(
    facts: ClusterFacts, path: ProjectPath, choice: BindChoice, record: PathRecord | None, locate: LocatePath
) -> Iterator[str]:
    is_deployed = record is not None and record.kind is PathKind.BIND
    if is_deployed and choice.host_path != path.path:
        yield (
            f"{path.key} stays a bind mount of {choice.host_path}, as first deployed; to copy it into a volume, set "
            f"{format_setting(path.key, PathKind.VOLUME)}"
        )
    elif not is_deployed and path.kind is None:
        location = locate(path.path)
        nodes = f" on {', '.join(location.nodes)}" if location is not None and location.nodes else ""
        is_unknown = location is not None and bool(location.unknown_nodes) and not nodes
        reason = "an older node cannot say whether it has that path"
        if facts.has_held_nodes:
            reason = f"the upgrade is held, and nodes are not asked for their paths until `{FINALIZE_COMMAND}`"
        yield (
            f"{path.key} is a bind mount of {choice.host_path}{nodes}"
            + (f", because {reason}" if is_unknown else "")
            + "; it is not moved with its tasks or backed up, unless you set "
            + format_setting(path.key, PathKind.FILES if path.is_read_only else PathKind.VOLUME)
        )


def _warn_about_unused_data(
    stack: Stack,
    facts: ClusterFacts,
    path: ProjectPath,
    choice: BindChoice,
    source: LocalSource | None,
    locate: LocatePath,
) -> Iterator[str]:
    """Yield a warning if a path stays a bind mount, although the user may expect a volume's data or the checkout's files."""
    start, volume = (
        f"{path.key} stays a bind mount of {choice.host_path}, and does not use",
        name_volume(stack, facts, path.key),
    )
    if path.kind is None and volume in facts.filled_volumes:
        yield (
            f"{start} volume {volume}, which may be outdated; to copy the directory into the volume, set "
            f"{format_setting(path.key, PathKind.VOLUME)}, or else `{PathKind.BIND}`"
        )
    if choice.host_path != path.path and source is not None and source.kind not in _WITHOUT_CONTENT:
        location = locate(path.path)
        if location is not None and location.nodes:
            yield (
                f"{start} the files in {path.path}, because services may have written to it; if it holds only code or "
                f"configuration, set {format_setting(path.key, PathKind.FILES)}"
            )


def _warn_about_separate_content(stack: Stack, path: ProjectPath, choices: Mapping[str, Choice]) -> Iterator[str]:
    """Yield a warning if a new path and one that encloses it, or lies in it, do not show the same files."""
    for other in stack.paths:
        for outer, inner in ((path.key, other.key), (other.key, path.key)):
            kinds = type(choices[outer]), type(choices[inner])
            if find_subpath(outer, inner) and kinds in _SEPARATE_KINDS:
                yield f"a service that mounts {outer} does not see {inner} in it, because {_SEPARATE_KINDS[kinds]}"


_SEPARATE_KINDS: Mapping[tuple[type, type], str] = {
    (VolumeChoice, FilesChoice): "that is shipped separately",
    (VolumeChoice, BindChoice): "that is a bind mount",
    (BindChoice, VolumeChoice): "that is a volume",
}
"""The kinds of an outer and an inner path for which the outer one has other content, each with the reason."""
