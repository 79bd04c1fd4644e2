"""Defines protocols for the arguments that come from higher layers, because `plan` cannot import those layers.

Each request protocol lists the fields that the request's handler reads. The message class of the same name in
`wire/messages` implements the protocol and documents the fields.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol, TypeVar

from swarm.model.specs import Labels
from swarm.model.states import FileKind
from swarm.model.volumes.replicas import FailoverPolicy

T = TypeVar("T")


class RandomBytesSource(Protocol):
    """A source of random bytes for generating keys and tokens. This is a subset of the `ports.entropy.Entropy` interface."""

    def bytes(self, size: int) -> bytes: ...


class ListItemGuard(Protocol):
    """A callable that builds one item of a list, with a fallback so that one bug does not fail the whole list.

    The item is built with `render`, or with `make_placeholder` if `render` raises. The implementation is in
    `actors/render_fallback.py`, because it logs the bug and so cannot be in `plan`.
    """

    def __call__(self, id: str, render: Callable[[], T], make_placeholder: Callable[[str], T]) -> T: ...


class CreateNetworkParameters(Protocol):
    """A request to create a network."""

    @property
    def name(self) -> str: ...
    @property
    def subnet(self) -> str: ...
    @property
    def labels(self) -> Labels: ...
    @property
    def is_internal(self) -> bool: ...
    @property
    def mtu(self) -> int: ...
    @property
    def is_encrypted(self) -> bool: ...
    @property
    def is_attachable(self) -> bool: ...
    @property
    def has_ipv6(self) -> bool: ...
    @property
    def subnet_ipv6(self) -> str: ...


class CreateFileParameters(Protocol):
    """A request to create a secret or config."""

    @property
    def kind(self) -> FileKind: ...
    @property
    def name(self) -> str: ...
    @property
    def data(self) -> bytes: ...
    @property
    def labels(self) -> Labels: ...
    @property
    def template(self) -> str: ...
    @property
    def driver(self) -> str: ...


class UpdateFileParameters(Protocol):
    """A request to change the content or labels of a secret or config."""

    @property
    def kind(self) -> FileKind: ...
    @property
    def name(self) -> str: ...
    @property
    def data(self) -> bytes | None: ...
    @property
    def labels(self) -> Labels: ...
    @property
    def labels_removed(self) -> tuple[str, ...]: ...
    @property
    def leave(self) -> tuple[str, ...]: ...
    @property
    def template(self) -> str | None: ...
    @property
    def driver(self) -> str | None: ...


class SetReplicationParameters(Protocol):
    """A request to change the replication rule of a volume."""

    @property
    def name(self) -> str: ...
    @property
    def count(self) -> int | None: ...
    @property
    def every_s(self) -> float | None: ...
    @property
    def on_loss(self) -> FailoverPolicy | None: ...
    @property
    def may_create(self) -> bool: ...
    @property
    def max_age_s(self) -> float | None: ...


class PromoteDirectoryParameters(Protocol):
    """A request to make a directory the primary of its volume."""

    @property
    def directory(self) -> str: ...
    @property
    def is_empty(self) -> bool: ...
    @property
    def token(self) -> str | None: ...
    @property
    def companions(self) -> dict[str, str] | None: ...


class PruneDirectoriesParameters(Protocol):
    """A request to delete directories of a volume."""

    @property
    def directories(self) -> tuple[str, ...]: ...
    @property
    def is_dry_run(self) -> bool: ...


class RotateRootParameters(Protocol):
    """A request to rotate the root certificate."""

    @property
    def certificate(self) -> bytes: ...
    @property
    def key(self) -> bytes: ...
    @property
    def grace_s(self) -> float: ...
    @property
    def signers(self) -> tuple[str, ...]: ...
