"""Lists the cluster's objects and groups them by stack."""

from __future__ import annotations

from collections.abc import Iterator
from functools import cached_property

from swarm.classes import frozen
from swarm.commands.common.context import DAEMON_REQUEST_TIMEOUT_S, Context, fail
from swarm.model.error_causes import ErrorCause, has_cause
from swarm.model.labels import STACK_LABEL
from swarm.model.specs import Labels, ServiceSpec
from swarm.model.stacks import Release
from swarm.model.states import FileKind
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.control import ListServices, ServiceView
from swarm.wire.messages.networks import ListNetworks, NetworkView
from swarm.wire.messages.secrets import FileView, ListFiles
from swarm.wire.messages.stacks import ListReleases


@frozen
class ClusterInventory:
    """The cluster's current services, networks, secrets and configs, whether or not they belong to a stack."""

    services: tuple[ServiceView, ...] = ()
    networks: tuple[NetworkView, ...] = ()
    files: tuple[FileView, ...] = ()

    def filter_by_stack(self, stack: str) -> ClusterInventory:
        """Return the objects that belong to `stack`."""
        return ClusterInventory(
            tuple([view for view in self.services if view.service.spec.labels.get(STACK_LABEL) == stack]),
            tuple([view for view in self.networks if view.network.labels.get(STACK_LABEL) == stack]),
            tuple([view for view in self.files if view.labels.get(STACK_LABEL) == stack]),
        )

    @property
    def labels(self) -> Iterator[Labels]:
        """The labels of every object."""
        yield from (view.service.spec.labels for view in self.services)
        yield from (view.network.labels for view in self.networks)
        yield from (view.labels for view in self.files)

    def find_outside_consumers(self) -> list[str]:
        """Return the names of services outside these objects that use their networks, secrets or configs."""
        members = {view.service.spec.name for view in self.services}
        users = {name for view in self.networks for name in view.services}
        users |= {user.service for view in self.files for user in view.users}
        return sorted(users - members)


def fetch_inventory(context: Context) -> ClusterInventory:
    """List the cluster's services, networks, secrets and configs."""
    files = [view for kind in FileKind for view in context.ask(ListFiles(kind))]
    return ClusterInventory(context.ask(ListServices()), context.ask(ListNetworks()), tuple(files))


class DeployedStack:
    """A stack's services and releases before a deploy. Each is fetched from the cluster on first use."""

    def __init__(self, context: Context, name: str) -> None:
        self._context, self._name = context, name

    @cached_property
    def specs(self) -> list[ServiceSpec]:
        """The specs of the stack's services."""
        specs = [view.service.spec for view in self._context.ask(ListServices())]
        return [spec for spec in specs if spec.labels.get(STACK_LABEL) == self._name]

    @cached_property
    def releases(self) -> list[Release]:
        """The stack's releases, newest first. Empty if the cluster keeps no history of them."""
        try:
            views = self._context.ask_or_raise(ListReleases(self._name), DAEMON_REQUEST_TIMEOUT_S)
        except SwarmError as error:
            has_none = error.code is ErrorCode.NOT_FOUND or has_cause(error, ErrorCause.UNKNOWN_MESSAGE)
            return [] if has_none else fail(error)
        return [view.release for view in views]


@frozen
class StackView:
    """A stack and the number of objects of each kind in it."""

    name: str
    services: int
    networks: int = 0
    secrets: int = 0
    configs: int = 0


def summarize_stacks(inventory: ClusterInventory) -> list[StackView]:
    """Return all stacks sorted by name, including those that have only networks or secrets left."""
    summaries = []
    for name in sorted({labels[STACK_LABEL] for labels in inventory.labels if STACK_LABEL in labels}):
        owned = inventory.filter_by_stack(name)
        kinds = [view.kind for view in owned.files]
        summaries.append(
            StackView(
                name,
                len(owned.services),
                len(owned.networks),
                kinds.count(FileKind.SECRET),
                kinds.count(FileKind.CONFIG),
            )
        )
    return summaries
