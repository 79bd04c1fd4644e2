"""Holds the store's index of published ports. Readers access it as `StoreView.published`; only the store changes it."""

from __future__ import annotations

from collections.abc import Collection

from swarm.model.ids import ServiceId
from swarm.model.objects import Revision, Service
from swarm.model.placement.resources import HostPort
from swarm.model.published_ports import list_host_ports, list_ingress_ports, list_mesh_ports


class PublishedPortTable:
    """An index of the ports that each service occupies according to its current spec."""

    __slots__ = ("_mesh", "_nodes", "_revisions")

    def __init__(self) -> None:
        self._mesh: dict[HostPort, ServiceId] = {}
        self._nodes: dict[HostPort, dict[ServiceId, None]] = {}
        self._revisions: dict[ServiceId, int] = {}

    # --- reading ---------------------------------------------------------------------------------------------------
    def get_ingress_owner(self, port: HostPort) -> ServiceId | None:
        """Return the service that publishes this port on every node, or None."""
        return self._mesh.get(port)

    def get_host_port_consumers(self, port: HostPort) -> Collection[ServiceId]:
        """Return the services that occupy this port on the nodes that run their tasks."""
        return self._nodes.get(port, {}).keys()

    def get_ingress_services(self) -> Collection[ServiceId]:
        """Return a live view of the services that have ingress ports or hidden ports in any stored revision."""
        return self._revisions.keys()

    # --- mutation (called only by the store) -----------------------------------------------------------------------
    def put(self, before: Service | None, after: Service | None) -> None:
        """Replace a service's ports."""
        if before is not None and (before.spec.ports or before.spec.routes):
            _remove_service_ports(self._mesh, self._nodes, before)
        if after is not None and (after.spec.ports or after.spec.routes):
            ports = [(port.protocol.value, port.published) for port in list_ingress_ports(after.spec)]
            self._mesh.update(dict.fromkeys(ports, after.id))
            for port in list_host_ports(after.spec):
                self._nodes.setdefault(port, {})[after.id] = None

    def put_revision(self, revision: Revision, *, is_stored: bool) -> None:
        if not (revision.spec.ports or revision.spec.routes) or not list_mesh_ports(revision.spec):
            return
        count = self._revisions.get(revision.service_id, 0) + (1 if is_stored else -1)
        if count:
            self._revisions[revision.service_id] = count
        else:
            del self._revisions[revision.service_id]


def _remove_service_ports(
    ingress_owners: dict[HostPort, ServiceId],
    host_port_consumers: dict[HostPort, dict[ServiceId, None]],
    service: Service,
) -> None:
    for port in list_ingress_ports(service.spec):
        key = (port.protocol.value, port.published)
        if ingress_owners.get(key) == service.id:  # another service in the same transaction may have taken the port
            del ingress_owners[key]
    for key in list_host_ports(service.spec):
        host_port_consumers[key].pop(service.id)
        if not host_port_consumers[key]:
            del host_port_consumers[key]
