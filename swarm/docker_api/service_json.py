"""Converts services to Docker API JSON, and caches the encoded specs. Pure."""

from __future__ import annotations

import json
from collections.abc import Iterator
from ipaddress import IPv4Network
from typing import Any

from swarm.docker_api.fields.container import PLACEHOLDER_IMAGE
from swarm.docker_api.fields.service import (
    RESTART_POLICY_SECTION,
    TASK_TEMPLATE_SECTION,
    UPDATE_CONFIG_SECTION,
    render_service_spec,
)
from swarm.docker_api.ids import derive_network_id
from swarm.docker_api.object_index import ObjectIndex
from swarm.docker_api.times import format_api_timestamp, render_object_meta
from swarm.model.addresses.subnets import get_virtual_address
from swarm.model.ingress.label import add_routes_label
from swarm.model.objects import NEVER, Revision, Service, UpdateStatus
from swarm.model.specs import GlobalJob, ReplicatedJob, RestartPolicy, ServiceSpec, UpdateConfig
from swarm.model.specs.services import is_job
from swarm.model.states import UpdateState

CACHE_ENTRIES_MAX = 20_000
"""The maximum number of entries in the service spec cache and in the task spec cache. Each cache uses about 20 MB when
full.

If the cluster has more services than this limit, every list response is encoded from scratch, because each entry is
evicted before its next use.
"""
DEFAULT_STOP_GRACE_NS = 10_000_000_000


def encode_compact_json(value: object) -> bytes:
    """Encode a value as JSON on one line, without whitespace."""
    return json.dumps(value, separators=(",", ":")).encode()


class SpecJsonCache:
    """An encoder for services and task specs that caches the JSON for as long as the objects are unchanged.

    Clients poll the same lists every few seconds, and a spec has about a hundred fields.
    """

    def __init__(self) -> None:
        self._services: dict[str, tuple[Service, bytes]] = {}
        self._templates: dict[str, tuple[Revision, bytes]] = {}

    def encode_service(self, index: ObjectIndex, service: Service, *, with_status: bool = False) -> bytes:
        """Return the encoded JSON of a service for a list response."""
        cached = self._services.get(service.id)
        if cached is None or cached[0] is not service:
            cached = service, encode_compact_json(render_service(index, service))
            _add_to_cache(self._services, service.id, cached)
        if not with_status:
            return cached[1]
        # The task counts are not cached, so splice them into the cached object.
        return b'%b,"ServiceStatus":%b}' % (
            cached[1][:-1],
            encode_compact_json(_render_service_status(index, service)),
        )

    def encode_task_spec(self, index: ObjectIndex, revision: Revision) -> bytes:
        """Return the encoded JSON of the spec that all tasks of a revision share."""
        cached = self._templates.get(revision.id)
        if cached is None or cached[0] is not revision:
            cached = revision, encode_compact_json(TASK_TEMPLATE_SECTION.show_fields(revision.spec.task, index))
            _add_to_cache(self._templates, revision.id, cached)
        return cached[1]


def _add_to_cache(cache: dict[str, Any], key: str, value: object) -> None:
    """Add a cache entry, evicting the oldest one if the cache is full."""
    cache.pop(key, None)
    if len(cache) >= CACHE_ENTRIES_MAX:
        del cache[next(iter(cache))]
    cache[key] = value


def render_service(index: ObjectIndex, service: Service, *, insert_defaults: bool = False) -> dict[str, Any]:
    """Return a service as Docker API JSON. With `insert_defaults`, unset spec keys get their default values."""
    result: dict[str, Any] = {
        **render_object_meta(service.id, service.version, service.created_at, service.updated_at),
        "Spec": _render_service_spec_json(index, service.spec, insert_defaults),
    }
    previous = None if service.previous is None else index.view.revision(service.id, service.previous)
    if previous is not None:
        result["PreviousSpec"] = _render_service_spec_json(index, previous.spec, insert_defaults)
    endpoint = result["Spec"]["EndpointSpec"]
    result["Endpoint"] = {"Spec": endpoint}
    if "Ports" in endpoint:
        pairs = zip(endpoint["Ports"], service.spec.ports, strict=True)
        result["Endpoint"]["Ports"] = [
            {**port_json, "PublishedPort": port.published} if port.published else port_json for port_json, port in pairs
        ]
    if service.numbers:
        result["Endpoint"]["VirtualIPs"] = [*_render_virtual_ips(index, service)]
    if service.update_status is not None and service.update_status.state is not UpdateState.UNKNOWN:
        result["UpdateStatus"] = _render_update_status(service.update_status)
    if is_job(service.spec):
        result["JobStatus"] = {
            "JobIteration": render_version_index(service.job_iteration),
            "LastExecution": format_api_timestamp(service.last_execution),
        }
    return result


def render_placeholder_service(service: Service) -> dict[str, Any]:
    """Return minimal JSON for a service that cannot be rendered, so that clients can still see it and remove it."""
    spec = {
        "Name": service.spec.name,
        "Labels": add_routes_label(service.spec),
        "TaskTemplate": {"ContainerSpec": {"Image": PLACEHOLDER_IMAGE}},
        "Mode": {"Replicated": {"Replicas": 0}},
    }
    head = render_object_meta(service.id, service.version, service.created_at, service.updated_at)
    return {**head, "Spec": spec, "Endpoint": {"Spec": {}}}


def render_version_index(number: int) -> dict[str, int]:
    """Return an object version or a job iteration number as Docker API JSON. As in Docker, the index is omitted if it is 0."""
    return {"Index": number} if number else {}


def _render_virtual_ips(index: ObjectIndex, service: Service) -> Iterator[dict[str, str]]:
    """Yield the service's virtual IP on each of its networks, in CIDR notation."""
    for key, number in service.numbers.items():
        network = index.view.networks.find(key)
        if network is not None:
            length = IPv4Network(network.subnet).prefixlen
            yield {
                "NetworkID": derive_network_id(network),
                "Addr": f"{get_virtual_address(network.subnet, number)}/{length}",
            }


def _render_service_spec_json(index: ObjectIndex, spec: ServiceSpec, insert_defaults: bool) -> dict[str, Any]:
    result = render_service_spec(spec, index)
    template = result["TaskTemplate"]
    # The store does not record whether a default policy was named or omitted, so the policies are always reported.
    # Otherwise Ansible would see a change in every run, and Portainer would send back an empty `UpdateConfig`, which
    # means "replace all tasks at once".
    template.setdefault("RestartPolicy", RESTART_POLICY_SECTION.show_fields(RestartPolicy(), index))
    if not result["Mode"].keys() & {"ReplicatedJob", "GlobalJob"}:
        for key in ("UpdateConfig", "RollbackConfig"):
            result.setdefault(key, UPDATE_CONFIG_SECTION.show_fields(UpdateConfig(), index))
    if insert_defaults:
        template["ContainerSpec"].setdefault("StopGracePeriod", DEFAULT_STOP_GRACE_NS)
        template["ContainerSpec"].setdefault("DNSConfig", {})
        template.setdefault("Resources", {})
        template.setdefault("Placement", {})
    return result


def _render_update_status(status: UpdateStatus) -> dict[str, Any]:
    result = {"State": status.state.name.lower(), "StartedAt": format_api_timestamp(status.started_at)}
    if status.completed_at != NEVER:
        result["CompletedAt"] = format_api_timestamp(status.completed_at)
    return {**result, "Message": status.message}


def _render_service_status(index: ObjectIndex, service: Service) -> dict[str, int]:
    """Return the service's running, desired and completed task counts.

    As in Docker, a replicated job's desired count is its maximum concurrency, even after the job completes. The
    completed count is always 0 for a service that is not a job.
    """
    counts, mode = index.count_tasks(service), service.spec.mode
    desired = mode.max_concurrent if isinstance(mode, ReplicatedJob) else counts.desired
    completed = counts.completed if isinstance(mode, ReplicatedJob | GlobalJob) else 0
    return {"RunningTasks": counts.running, "DesiredTasks": desired, "CompletedTasks": completed}
