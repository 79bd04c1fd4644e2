"""The store's table of published ports. Readers get it as `StoreView.published`; only the store changes it."""

from __future__ import annotations

from collections.abc import Collection

from swarm.model.ids import ServiceId
from swarm.model.objects import Revision, Service
from swarm.model.placement.resources import HostPort
from swarm.model.published_ports import mesh_ports, node_ports


class PublishedTable:
    """Which services have which ports, by their present specs."""

    __slots__ = ("_mesh", "_nodes", "_revisions")

    def __init__(self) -> None:
        self._mesh: dict[HostPort, ServiceId] = {}
        self._nodes: dict[HostPort, dict[ServiceId, None]] = {}
        self._revisions: dict[ServiceId, int] = {}

    # --- reading ---------------------------------------------------------------------------------------------------
    def holder(self, port: HostPort) -> ServiceId | None:
        """The service whose port this is on every node."""
        return self._mesh.get(port)

    def users(self, port: HostPort) -> Collection[ServiceId]:
        """The services that occupy the port on the nodes with their tasks."""
        return self._nodes.get(port, {}).keys()

    def services(self) -> Collection[ServiceId]:
        """The services with ports on every node, now or in a stored revision. A live view."""
        return self._revisions.keys()

    # --- changing, by the store alone ------------------------------------------------------------------------------
    def put(self, before: Service | None, after: Service | None) -> None:
        """Replace a service's ports."""
        if before is not None and before.spec.ports:
            _drop(self._mesh, self._nodes, before)
        if after is not None and after.spec.ports:
            ports = [(port.protocol.value, port.published) for port in mesh_ports(after.spec)]
            self._mesh.update(dict.fromkeys(ports, after.id))
            for port in node_ports(after.spec):
                self._nodes.setdefault(port, {})[after.id] = None

    def put_revision(self, revision: Revision, *, is_stored: bool) -> None:
        if not revision.spec.ports or not mesh_ports(revision.spec):
            return
        count = self._revisions.get(revision.service_id, 0) + (1 if is_stored else -1)
        if count:
            self._revisions[revision.service_id] = count
        else:
            del self._revisions[revision.service_id]


def _drop(mesh: dict[HostPort, ServiceId], nodes: dict[HostPort, dict[ServiceId, None]], service: Service) -> None:
    for port in mesh_ports(service.spec):
        key = (port.protocol.value, port.published)
        if mesh.get(key) == service.id:  # within one group, another service may already have taken it
            del mesh[key]
    for key in node_ports(service.spec):
        nodes[key].pop(service.id)
        if not nodes[key]:
            del nodes[key]
