"""Finds the settings of running services that a deploy would lose because variables are no longer set. Pure.

Docker Compose only warns about an unset variable, but its `.env` stays on the server. Here, each deploy may come from
another checkout, so a release records its env files. An unset variable is reported only in these cases:

1. The last release took it from an env file that is not read now, and a running value would change. A script is refused.
2. A reference without a default, such as `${NAME}`, would empty a running value or a part of one. A script is refused
   if the last release has no record of its env files and no env file is read now. Otherwise it gets a warning.
3. The last release has no such record, and a service's variable would become empty, possibly because an optional
   variable or an optional `env_file` is missing. A script gets a warning.

To learn which settings depend on a variable, the files are read again with a stand-in for its value. That covers every
key and every form of reference, without tracing values through the parser.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import TypeAlias

from attrs import asdict, evolve

from swarm.classes import frozen
from swarm.commands.compose.source.env_files import VariableSources, name_env_file
from swarm.commands.compose.source.files import COMPOSE_FILE_VARIABLE
from swarm.commands.compose.source.text import ComposeError
from swarm.commands.compose.stack import Stack
from swarm.commands.compose.wording import list_briefly
from swarm.model.canonical_form import canonicalize_spec
from swarm.model.cluster_files import list_used_files
from swarm.model.image import add_default_tag, format_image_name, to_familiar_name
from swarm.model.rules.spec_changes import format_field_name
from swarm.model.specs import LATEST_FILE_NUMBER, ContainerSpec, ServiceSpec
from swarm.model.stacks import EnvFile, Release, ReleaseKind, ReleaseResult

ReadStack: TypeAlias = Callable[[Mapping[str, str]], Stack]
"""A function that reads the stack's files again with additional variables. It raises `ComposeError`."""
_Settings: TypeAlias = dict[str, object]
"""A service's settings by their labels, such as `image` or `variable SECRET_KEY`. The values may be secret."""
_Changes: TypeAlias = dict[str, list[str]]
"""The labels of settings, by the name of their service."""

NAMES_SHOWN_MAX = 5
"""The maximum number of variables, services or settings that a message lists by name. The rest are only counted."""
_STAND_IN = "47113"
"""A value that is valid as a tag, a name, a port and a count, and unlikely to occur in a file."""
_VARIABLE_PREFIX = "variable "


@frozen
class VariableLoss:
    """A warning that running services would lose values. Its text never includes a value."""

    text: str
    is_refused: bool
    """Whether a script is refused, unless it confirms the loss, instead of only being warned."""


def find_recorded_files(releases: Sequence[Release], service: str) -> tuple[EnvFile, ...] | None:
    """Return the env files that may have supplied a service's values, or None if the history has no record of them.

    `releases` is the stack's history, newest first. A release that has not succeeded may or may not have changed the
    service, so the result also includes the files of earlier releases, back to the last successful one.
    """
    files: list[EnvFile] = []
    number_max = releases[0].number if releases else 0
    for release in releases:
        is_relevant = release.kind is not ReleaseKind.OUTSIDE and service in (release.selected or (service,))
        if release.number > number_max or not is_relevant or release.result is ReleaseResult.ROLLED_BACK:
            continue
        has_succeeded = release.result is ReleaseResult.SUCCEEDED
        if release.kind is ReleaseKind.ROLLBACK:
            number_max = release.restores if has_succeeded else number_max
        elif release.env_files is None:
            break
        else:
            files += release.env_files
            if has_succeeded:
                return tuple(files)
    return tuple(files) or None


@frozen
class LossFinder:
    """Compares the services that a deploy declares with those that run."""

    stack: Stack
    sources: VariableSources
    directory: str
    absent: Collection[str]
    """The variables that the Compose files refer to, but that are not set."""
    read_again: ReadStack

    def find_losses(self, running: Sequence[ServiceSpec], releases: Sequence[Release]) -> list[VariableLoss]:
        """Return the losses of the `running` services, all of which the deploy must declare."""
        groups: dict[tuple[EnvFile, ...] | None, dict[str, _Settings]] = {}
        for spec in running:
            groups.setdefault(find_recorded_files(releases, spec.name), {})[spec.name] = _list_settings(spec)
        return [loss for recorded, group in groups.items() for loss in self._find_group_losses(recorded, group)]

    def _find_group_losses(
        self, recorded: Sequence[EnvFile] | None, running: Mapping[str, _Settings]
    ) -> Iterator[VariableLoss]:
        """Yield the losses of services that share the `recorded` env files, in the order of the module's three cases."""
        sources = self.sources
        read = {name_env_file(path, self.directory) for path in (*sources.supplied, *sources.optional_files)}
        unset = sources.unset.intersection(self.absent)
        for file in dict.fromkeys(it for it in recorded or () if it.name not in read):
            unset -= set(file.variables)
            if effect := self._describe_missing_file(file, running):
                text = f"{file.name} supplied variables to the last release, but is not read now, so {effect}"
                yield VariableLoss(text, is_refused=True)
        if emptied := self._find_emptied(unset, running):
            names = list_briefly(sorted(unset), NAMES_SHOWN_MAX)
            text = f"without a value for {names}, the deploy would empty {_format_changes(emptied)}"
            yield VariableLoss(text, is_refused=recorded is None and not sources.supplied)
        if recorded is None and (dropped := self._find_dropped(running, emptied)):
            text = f"an env file may be missing: the deploy would empty {_format_changes(dropped)}"
            yield VariableLoss(text, is_refused=False)

    def _describe_missing_file(self, file: EnvFile, running: Mapping[str, _Settings]) -> str:
        """Describe the settings that would change because a recorded env file is not read, or return an empty string."""
        lost = set(file.variables).intersection(self.absent)
        if COMPOSE_FILE_VARIABLE in lost:
            return f"{COMPOSE_FILE_VARIABLE} is not set, and the deploy may read other Compose files"
        probe, untraced = self._probe(lost)
        users = self._list_missing_file_users(file.name)
        supplied = [_VARIABLE_PREFIX + name for name in file.variables]
        changes: _Changes = {}
        for name, old, new, probed in self._compare(running, probe):
            labels = [*_list_differences(new, probed), *(supplied if name in users else ())]
            changes[name] = [it for it in dict.fromkeys(labels) if old.get(it) and old[it] != new.get(it)]
        effects = [_format_changes(changes)] if any(changes.values()) else []
        effects += _list_resource_differences(self.stack, probe, running)
        effects += [f"the settings that use {list_briefly(untraced, NAMES_SHOWN_MAX)}"] if untraced else []
        return f"the deploy would reset {' and '.join(effects)}" if effects else ""

    def _find_emptied(self, names: Collection[str], running: Mapping[str, _Settings]) -> _Changes:
        """Return the settings in which one of these unset variables would replace running text with an empty string."""
        changes: _Changes = {}
        for name, old, new, probed in self._compare(running, self._probe(names)[0]):
            for label in _list_differences(new, probed):
                if old.get(label) != new.get(label) and _fills_stand_ins(old.get(label), probed.get(label)):
                    changes.setdefault(name, []).append(label)
        return changes

    def _find_dropped(self, running: Mapping[str, _Settings], reported: _Changes) -> _Changes:
        """Return the services' variables that would become empty, possibly because an optional variable or file is
        missing.
        """
        users, changes = self._list_missing_file_users(), _Changes()
        probe = self._probe(() if self.sources.supplied else set(self.absent) - self.sources.unset)[0]
        for name, old, new, probed in self._compare(running, probe):
            for label in old.keys() - set(reported.get(name, ())):
                is_dropped = label.startswith(_VARIABLE_PREFIX) and old[label] and not new.get(label)
                if is_dropped and (name in users or probed.get(label)):
                    changes.setdefault(name, []).append(label)
        return changes

    def _list_missing_file_users(self, name: str = "") -> set[str]:
        """Return the services that refer to the missing optional `env_file` called `name`, or by default to any such
        file.
        """
        missing = self.sources.missing_files
        return {user for path in missing if name in ("", name_env_file(path, self.directory)) for user in missing[path]}

    def _probe(self, names: Collection[str]) -> tuple[Stack, list[str]]:
        """Read the stack with these variables set to the stand-in. Also return the variables that cannot take that
        value.
        """
        if (probe := self._try_read(names)) is not None:
            return probe, []
        valid = [name for name in names if self._try_read([name]) is not None]
        if (probe := self._try_read(valid)) is not None:
            return probe, sorted(set(names) - set(valid))
        return self.stack, sorted(names)

    def _try_read(self, names: Collection[str]) -> Stack | None:
        with suppress(ComposeError):
            return self.read_again(dict.fromkeys(names, _STAND_IN)) if names else self.stack
        return None

    def _compare(
        self, running: Mapping[str, _Settings], probe: Stack
    ) -> Iterator[tuple[str, _Settings, _Settings, _Settings]]:
        """Yield each service's name, its running settings, its declared settings, and its settings in `probe`."""
        probed = {spec.name: spec for spec in probe.services}
        for spec in (it for it in self.stack.services if it.name in running):
            yield spec.name, running[spec.name], _list_settings(spec), _list_settings(probed.get(spec.name, spec))


def _list_settings(spec: ServiceSpec) -> _Settings:
    """Return a spec's settings in a form in which a declared spec can be compared with a stored one."""
    spec = canonicalize_spec(spec)
    container = spec.task.runtime
    fields = {**asdict(spec, recurse=False), **asdict(spec.task, recurse=False)}
    if isinstance(container, ContainerSpec):
        fields |= asdict(container, recurse=False)
        fields["labels"] = (spec.labels, container.labels)
        fields["image"] = to_familiar_name(add_default_tag(format_image_name(container.image)))
        fields["command"] = " ".join((*container.command, *fields.pop("args")))
        fields["ports"] = [(port.published, port.target, port.protocol, port.address) for port in spec.ports]
        fields["files"] = [(use.kind, use.name) for use in spec.task.files if not use.part]
        fields["routes"] = [evolve(route, auth_number=LATEST_FILE_NUMBER, hidden_port=0) for route in spec.routes]
    nested = ("task", "runtime", "env", "mounts")
    settings: _Settings = {format_field_name(key): value for key, value in fields.items() if key not in nested}
    settings |= {f"mount {mount.target}": mount.source for mount in fields.get("mounts", ())}
    return settings | {_VARIABLE_PREFIX + it.partition("=")[0]: it.partition("=")[2] for it in fields.get("env", ())}


def _list_differences(one: _Settings, other: _Settings) -> list[str]:
    return [label for label in one | other if one.get(label) != other.get(label)]


def _list_resource_differences(stack: Stack, probe: Stack, services: Collection[str]) -> list[str]:
    """Return the labels of the secrets, configs and volume settings that differ between `stack` and `probe`.

    They are not compared with the cluster's, because a client cannot read all of those.
    """
    used = {(use.kind, use.name) for spec in stack.services if spec.name in services for use in list_used_files(spec)}
    files = [file for file in stack.files if (file.kind, file.name) in used and file not in probe.files]
    volumes = [it.name for it in stack.backups if it not in probe.backups]
    volumes += [it.name for it in stack.copies if it not in probe.copies]
    return [*(f"{it.kind.value} {it.name}" for it in files), *(f"the settings of volume {it}" for it in volumes)]


def _fills_stand_ins(value: object, probed: object) -> bool:
    """Return True if `value` matches `probed`, in which each stand-in is a wildcard. There must be at least one."""
    if not isinstance(value, str) or not isinstance(probed, str) or _STAND_IN not in probed:
        return False
    first, *middle, last = map(re.escape, probed.split(_STAND_IN))
    # Atomic groups keep the search linear in a value with many variables.
    return bool(re.fullmatch(first + "".join(f"(?>.*?{part})" for part in middle) + f".*{last}", value, re.DOTALL))


def _format_changes(changes: _Changes) -> str:
    items = [f"{name} ({list_briefly(sorted(labels), NAMES_SHOWN_MAX)})" for name, labels in changes.items() if labels]
    return f"values of {list_briefly(items, NAMES_SHOWN_MAX)}"
