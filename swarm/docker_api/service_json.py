"""Services as the API shows them, and a cache of the JSON of specs. Pure."""

from __future__ import annotations

import json
from collections.abc import Iterator
from ipaddress import IPv4Network
from typing import Any

from swarm.docker_api.fields.container import UNSHOWN
from swarm.docker_api.fields.service import RESTART, TASK, UPDATE, show_service
from swarm.docker_api.object_index import ObjectIndex, network_id
from swarm.docker_api.times import object_json, time_text
from swarm.model.addresses.subnets import virtual_address
from swarm.model.objects import NEVER, Revision, Service, UpdateStatus
from swarm.model.specs import GlobalJob, ReplicatedJob, RestartPolicy, ServiceSpec, UpdateConfig
from swarm.model.states import UpdateState
from swarm.plan.services.revise import is_job

KEPT_MAX = 20_000
"""Most cached texts of services, and of tasks' specs: some 20 MB each. With more services, every list is generated
again, since each text is dropped before its next use."""
STOP_GRACE_NS = 10_000_000_000


def compact(value: object) -> bytes:
    """A value as JSON in one line."""
    return json.dumps(value, separators=(",", ":")).encode()


class Texts:
    """Converts services and specs to JSON texts, and caches these while the objects are unchanged.

    Programs ask for the same lists every few seconds, and a spec has a hundred fields.
    """

    def __init__(self) -> None:
        self._services: dict[str, tuple[Service, bytes]] = {}
        self._templates: dict[str, tuple[Revision, bytes]] = {}

    def service(self, directory: ObjectIndex, service: Service, *, with_status: bool = False) -> bytes:
        """A service in a list."""
        kept = self._services.get(service.id)
        if kept is None or kept[0] is not service:
            kept = service, compact(service_json(directory, service))
            _keep(self._services, service.id, kept)
        if not with_status:
            return kept[1]
        return b'%b,"ServiceStatus":%b}' % (kept[1][:-1], compact(_status(directory, service)))

    def template(self, directory: ObjectIndex, revision: Revision) -> bytes:
        """The spec that the tasks of a revision show."""
        kept = self._templates.get(revision.id)
        if kept is None or kept[0] is not revision:
            kept = revision, compact(TASK.show_all(revision.spec.task, directory))
            _keep(self._templates, revision.id, kept)
        return kept[1]


def _keep(kept: dict[str, Any], key: str, value: object) -> None:
    """Add an entry. If the cache is full, the oldest one is dropped."""
    kept.pop(key, None)
    if len(kept) >= KEPT_MAX:
        del kept[next(iter(kept))]
    kept[key] = value


def service_json(directory: ObjectIndex, service: Service, *, defaults: bool = False) -> dict[str, Any]:
    """A service. With `defaults`, the keys that its spec does not set are there, too."""
    shown: dict[str, Any] = {
        **object_json(service.id, service.version, service.created_at, service.updated_at),
        "Spec": _spec(directory, service.spec, defaults),
    }
    previous = None if service.previous is None else directory.view.revision(service.id, service.previous)
    if previous is not None:
        shown["PreviousSpec"] = _spec(directory, previous.spec, defaults)
    endpoint = shown["Spec"]["EndpointSpec"]
    shown["Endpoint"] = {"Spec": endpoint}
    if "Ports" in endpoint:
        pairs = zip(endpoint["Ports"], service.spec.ports, strict=True)
        shown["Endpoint"]["Ports"] = [
            {**each, "PublishedPort": port.published} if port.published else each for each, port in pairs
        ]
    if service.numbers:
        shown["Endpoint"]["VirtualIPs"] = [*_virtual_addresses(directory, service)]
    if service.update_status is not None and service.update_status.state is not UpdateState.UNKNOWN:
        shown["UpdateStatus"] = _update_status(service.update_status)
    if is_job(service.spec):
        shown["JobStatus"] = {
            "JobIteration": index(service.job_iteration),
            "LastExecution": time_text(service.last_execution),
        }
    return shown


def bare_service_json(service: Service) -> dict[str, Any]:
    """What lists have of a service that cannot be shown: enough to know that it is there, and to remove it."""
    spec = {
        "Name": service.spec.name,
        "Labels": service.spec.labels,
        "TaskTemplate": {"ContainerSpec": {"Image": UNSHOWN}},
        "Mode": {"Replicated": {"Replicas": 0}},
    }
    head = object_json(service.id, service.version, service.created_at, service.updated_at)
    return {**head, "Spec": spec, "Endpoint": {"Spec": {}}}


def index(number: int) -> dict[str, int]:
    """A version or iteration; Docker leaves out 0."""
    return {"Index": number} if number else {}


def _virtual_addresses(directory: ObjectIndex, service: Service) -> Iterator[dict[str, str]]:
    """The service's own address on each of its networks, with the length of the subnet."""
    for key, number in service.numbers.items():
        network = directory.view.networks.find(key)
        if network is not None:
            length = IPv4Network(network.subnet).prefixlen
            yield {"NetworkID": network_id(network), "Addr": f"{virtual_address(network.subnet, number)}/{length}"}


def _spec(directory: ObjectIndex, spec: ServiceSpec, defaults: bool) -> dict[str, Any]:
    shown = show_service(spec, directory)
    if not defaults:
        return shown
    template = shown["TaskTemplate"]
    container = template["ContainerSpec"]
    container.setdefault("StopGracePeriod", STOP_GRACE_NS)
    container.setdefault("DNSConfig", {})
    template.setdefault("Resources", {})
    template.setdefault("RestartPolicy", RESTART.show_all(RestartPolicy(), directory))
    template.setdefault("Placement", {})
    if not shown["Mode"].keys() & {"ReplicatedJob", "GlobalJob"}:
        for key in ("UpdateConfig", "RollbackConfig"):
            shown.setdefault(key, UPDATE.show_all(UpdateConfig(), directory))
    return shown


def _update_status(status: UpdateStatus) -> dict[str, Any]:
    shown = {"State": status.state.name.lower(), "StartedAt": time_text(status.started_at)}
    if status.completed_at != NEVER:
        shown["CompletedAt"] = time_text(status.completed_at)
    return {**shown, "Message": status.message}


def _status(directory: ObjectIndex, service: Service) -> dict[str, int]:
    """The numbers of tasks. For a job, Docker shows its concurrency as the wanted number, even after completion. Only jobs
    have completed tasks there."""
    counts, mode = directory.count_tasks(service), service.spec.mode
    desired = mode.max_concurrent if isinstance(mode, ReplicatedJob) else counts.desired
    completed = counts.completed if isinstance(mode, ReplicatedJob | GlobalJob) else 0
    return {"RunningTasks": counts.running, "DesiredTasks": desired, "CompletedTasks": completed}
