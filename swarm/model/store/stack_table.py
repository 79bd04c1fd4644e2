"""Holds the store's tables of stacks, releases and stack parts, and indexes services by their stack label.

Readers access it as `StoreView.stacks`; only the store changes it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import TypeVar

from swarm.model.labels import STACK_LABEL
from swarm.model.objects import Service
from swarm.model.stacks import Release, Stack, StackPart, StackPaths

K = TypeVar("K")
V = TypeVar("V")


class StackTable:
    """The tables of all stacks and their histories. Stack names are case-sensitive, like the label."""

    __slots__ = ("_folded", "_part_owners", "_parts", "_paths", "_releases", "_services", "_stacks")

    def __init__(self) -> None:
        self._stacks: dict[str, Stack] = {}
        self._folded: dict[str, dict[str, Stack]] = {}
        """The stacks by case-folded name, and then by name."""
        self._releases: dict[str, dict[int, Release]] = {}
        self._parts: dict[str, dict[str, StackPart]] = {}
        self._part_owners: dict[str, str] = {}
        """The name of each part's stack, by part ID."""
        self._paths: dict[str, StackPaths] = {}
        self._services: dict[str, dict[str, Service]] = {}
        """The services that carry each stack's label, by service ID. The stack object need not exist."""

    def get(self, name: str) -> Stack | None:
        return self._stacks.get(name)

    def list_ignoring_case(self, name: str) -> Collection[Stack]:
        """Return all stacks whose names equal `name` when case is ignored."""
        return self._folded.get(name.casefold(), {}).values()

    def is_foreign(self, name: str, grants: Collection[str], author: str = "") -> bool:
        """Return True if the stack exists, is not among `grants`, and was created by somebody other than `author`."""
        if name.casefold() in map(str.casefold, grants):
            return False
        # Object names ignore case, so stacks whose names differ only in case compete for the same names.
        return any(found.created_by not in ("", author) for found in self.list_ignoring_case(name))

    def all(self) -> Collection[Stack]:
        """Return a live view of all stacks, in order of creation."""
        return self._stacks.values()

    def list_names(self) -> list[str]:
        """Return the sorted names of all stacks, including those that so far exist only as a label, parts or paths."""
        return sorted({*self._stacks, *self._services, *self._parts, *self._paths})

    def list_services(self, stack: str) -> list[Service]:
        """Return the services that carry the stack's label, sorted by name."""
        return sorted(self._services.get(stack, {}).values(), key=lambda service: service.spec.name)

    def get_release(self, stack: str, number: int) -> Release | None:
        return self._releases.get(stack, {}).get(number)

    def list_releases(self, stack: str) -> list[Release]:
        """Return the stack's history, oldest first."""
        return sorted(self._releases.get(stack, {}).values(), key=lambda release: release.number)

    def get_latest_release(self, stack: str) -> Release | None:
        """Return the newest entry in the stack's history, or None."""
        found = self._stacks.get(stack)
        return None if found is None else self.get_release(stack, found.release)

    def get_running_release(self, stack: str) -> Release | None:
        """Return the stack's release that is in progress, or None."""
        release = self.get_latest_release(stack)
        return release if release is not None and release.is_running else None

    def has_pending_step(self, service: Service) -> bool:
        """Return True if the running release of the service's stack has yet to change the service."""
        name = service.spec.labels.get(STACK_LABEL, "")
        release = self.get_running_release(name)
        return release is not None and any(
            (step.kind, step.name) == ("service", service.spec.name)
            and step.is_listed
            and index not in self._stacks[name].applied
            for index, step in enumerate(release.steps)
        )

    def find_release(self, key: str) -> Release | None:
        """Return the release with this store key, or None."""
        stack, _, number = key.rpartition(".")
        return self.get_release(stack, int(number)) if number.isdecimal() else None

    def get_part(self, id: str) -> StackPart | None:
        return self._parts[self._part_owners[id]][id] if id in self._part_owners else None

    def list_parts(self, stack: str) -> Collection[StackPart]:
        """Return a live view of the stack's parts, in order of creation."""
        return self._parts.get(stack, {}).values()

    def iter_parts(self) -> Iterator[StackPart]:
        """Yield the parts of all stacks, ordered by stack name and then by creation."""
        for stack in sorted(self._parts):
            yield from self._parts[stack].values()

    def get_paths(self, stack: str) -> StackPaths | None:
        return self._paths.get(stack)

    def list_paths(self) -> Collection[StackPaths]:
        """Return a live view of the paths of all stacks, including removed ones, in order of creation."""
        return self._paths.values()

    def dump(self) -> list[Stack | Release | StackPart | StackPaths]:
        """Return all rows, in the same order on every member."""
        releases = [release for stack in sorted(self._releases) for release in self.list_releases(stack)]
        return [*self.iter_parts(), *self._stacks.values(), *releases, *self._paths.values()]

    # --- mutation (called only by the store) -----------------------------------------------------------------------
    def put_stack(self, before: Stack | None, after: Stack | None) -> None:
        if after is not None:
            self._stacks[after.name] = after
            self._folded.setdefault(after.name.casefold(), {})[after.name] = after
        elif before is not None:
            del self._stacks[before.name]
            _remove_row(self._folded, before.name.casefold(), before.name)

    def put_release(self, before: Release | None, after: Release | None) -> None:
        if after is not None:
            self._releases.setdefault(after.stack, {})[after.number] = after
        elif before is not None:
            _remove_row(self._releases, before.stack, before.number)

    def put_part(self, before: StackPart | None, after: StackPart | None) -> None:
        if before is not None:
            _remove_row(self._parts, self._part_owners.pop(before.id), before.id)
        if after is not None:
            self._parts.setdefault(after.content.name, {})[after.id] = after
            self._part_owners[after.id] = after.content.name

    def put_paths(self, before: StackPaths | None, after: StackPaths | None) -> None:
        if after is not None:
            self._paths[after.name] = after
        elif before is not None:
            del self._paths[before.name]

    def put_service(self, before: Service | None, after: Service | None) -> None:
        if before is not None and (stack := before.spec.labels.get(STACK_LABEL)):
            _remove_row(self._services, stack, before.id)
        if after is not None and (stack := after.spec.labels.get(STACK_LABEL)):
            self._services.setdefault(stack, {})[after.id] = after


def _remove_row(table: dict[str, dict[K, V]], stack: str, key: K) -> None:
    del table[stack][key]
    if not table[stack]:
        del table[stack]
