"""The steps of a scenario: a deployer's requests, an admin's grants and revocations, and failing tasks."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from functools import reduce
from typing import Any

import trio
from attrs import evolve, frozen

from swarm.model.specs import (
    ContainerSpec,
    CsiVolumeSpec,
    FileReference,
    LogDriver,
    Mount,
    NetworkAttachment,
    Port,
    ProcessSpec,
    ReplicatedJob,
    ServiceSpec,
    TaskSpec,
    UpdateConfig,
)
from swarm.model.states import FailureAction, MountType, NetworkMode, PidMode, PublishMode, TaskState
from swarm.wire.messages.control import CreateService, GetService, RemoveService, UpdateService
from swarm.wire.messages.csi_volumes import CreateCsiVolume
from swarm.wire.messages.networks import CreateNetwork
from swarm.wire.messages.secrets import CreateFile
from tests.deployer.cluster import ADMIN, DEPLOYER, Cluster, open_cluster
from tests.deployer.edits import BIND, CONFIG, LABEL, NFS, SECRET, SHARE, Edit
from tests.deployer.oracle import ADMINS_LOGIN, evaluate_service

MOUNTS = "task.runtime.mounts"
GRANTS: dict[str, tuple[Edit, ...]] = {
    "bind": (Edit(MOUNTS, (BIND,)),),
    "bind by label": (Edit(MOUNTS, (Mount("/host", f"/srv/{LABEL}", MountType.BIND),)),),
    "privileged": (Edit("task.runtime.isolation.privileged", True), Edit("task.runtime.env", (f"RUN={LABEL}",))),
    "capability": (Edit("task.runtime.cap_add", ("SYS_ADMIN",)),),
    "device": (Edit("task.runtime.devices", ("/dev/sda:/dev/sda:rwm",)),),
    "host network": (Edit("task.runtime.network", NetworkMode.HOST),),
    "host pid": (Edit("task.runtime.pid", PidMode.HOST),),
    "process": (Edit("task.runtime", ProcessSpec(("agent",))),),
    "secret": (Edit("task.files", (FileReference(SECRET, "blog_data"),)),),
    "volume": (Edit(MOUNTS, (Mount("/blog", "blog_data", read_only=True, subpath="public"),)),),
    "volume by label": (Edit(MOUNTS, (Mount("/blog", f"blog_{LABEL}"),)),),
    "network": (Edit("task.networks", (NetworkAttachment("blog_data"),)),),
    "nfs": (Edit(MOUNTS, (evolve(NFS, read_only=True),)),),
    "share": (
        Edit("task.files", (FileReference(SECRET, "blog_key"),)),
        Edit(MOUNTS, (evolve(SHARE, driver_options=SHARE.driver_options | {"credentials": "blog_key"}),)),
    ),
    "log driver": (Edit("task.log_driver", LogDriver("syslog", {"syslog-address": "tcp://logs.example"})),),
    "port": (Edit("ports", (Port(22, 22, mode=PublishMode.HOST),)),),
    "sysctl": (Edit("task.runtime.sysctls", {"net.ipv4.ip_forward": "0"}),),
    "login": (Edit("task.runtime.registry_auth", ADMINS_LOGIN),),
}
"""The privileges that an admin may grant to a deployer's service, as edits keyed by name."""


def make_spec(name: str, edits: Iterable[Edit] = ()) -> ServiceSpec:
    """Return an ordinary service with these edits. It rolls back if a task fails within an hour of an update."""
    script = (
        "shop_shared"
        if name.startswith("blog")
        else f"{name}_script"
        if name in ("shop_web", "shop_job")
        else "shop_script"
    )
    files = (
        (FileReference(CONFIG, script),)
        if name.startswith("blog")
        else (FileReference(CONFIG, script), FileReference(SECRET, "shop_login"))
    )
    spec = ServiceSpec(name, TaskSpec(ContainerSpec("registry.example/app"), files=files), labels={"x": "public"})
    if name.endswith("_job"):
        return apply_edits(evolve(spec, mode=ReplicatedJob()), edits)
    return apply_edits(evolve(spec, update=UpdateConfig(failure_action=FailureAction.ROLLBACK, monitor_s=3600)), edits)


def apply_edits(spec: ServiceSpec, edits: Iterable[Edit]) -> ServiceSpec:
    return reduce(lambda spec, edit: edit.apply(spec), edits, spec)


@frozen
class Write:
    """A step in which the deployer creates a service, or reads, edits and updates it."""

    name: str
    edits: tuple[Edit, ...]
    knows_hidden: bool = False
    """If True, start from the stored spec, like a deployer who has guessed its hidden parts."""

    async def run(self, cluster: Cluster) -> bool:
        service = cluster.store.get_service_by_name(self.name)
        request: Any = CreateService(make_spec(self.name, self.edits))
        if service is not None:
            if not self.knows_hidden:
                service = (await cluster.send(DEPLOYER, GetService(self.name))).service
            request = UpdateService(service.id, service.version, apply_edits(service.spec, self.edits))
        written = await cluster.send(DEPLOYER, request)
        cluster.counts["writes"] += 1
        if written is not None and (stored := cluster.store.service(written.service.id)) is not None:
            is_changed = service is None or service.revision != stored.revision
            cluster.counts["accepted changes"] += is_changed
            cluster.counts["kept grants"] += is_changed and bool(evaluate_service(cluster.store, stored).exposures)
        return written is not None


@frozen
class Send:
    """A step in which the deployer sends an arbitrary request."""

    message: Any

    async def run(self, cluster: Cluster) -> bool:
        is_accepted = await cluster.send(DEPLOYER, self.message) is not None
        cluster.counts[type(self.message).__name__] += is_accepted
        return is_accepted


@frozen
class Grant:
    """A step in which the admin adds one of `GRANTS` to a service, or creates the service with that grant."""

    name: str
    grant: str

    async def run(self, cluster: Cluster) -> bool:
        service = cluster.store.get_service_by_name(self.name)
        spec = apply_edits(service.spec if service else make_spec(self.name), GRANTS[self.grant])
        return await _write_as_admin(cluster, spec)


@frozen
class Revoke:
    """A step in which the admin removes all grants from a service."""

    name: str

    async def run(self, cluster: Cluster) -> bool:
        return await _write_as_admin(cluster, make_spec(self.name))


async def _write_as_admin(cluster: Cluster, spec: ServiceSpec) -> bool:
    service = cluster.store.get_service_by_name(spec.name)
    request = CreateService(spec) if service is None else UpdateService(service.id, service.version, spec)
    is_accepted = await cluster.send(ADMIN, request) is not None
    if is_accepted:
        cluster.approve(spec.name)
    return is_accepted


@frozen
class Crash:
    """A step in which the deployer makes the running tasks of a service fail, which can trigger an automatic rollback."""

    name: str

    async def run(self, cluster: Cluster) -> bool:
        before = cluster.store.get_service_by_name(self.name)
        if before is None:
            return False
        for task in cluster.world.running(self.name):
            cluster.world.report(task.id, TaskState.FAILED, error="exit code 1", exit_code=1)
        cluster.world.run()
        has_rolled_back = cluster.world.service(self.name).revision != before.revision
        cluster.counts["automatic rollbacks"] += has_rolled_back
        return has_rolled_back


@frozen
class Probe:
    """A step in which the deployer tries one edit on `shop_agent`, which has only this grant. Most edits are rejected,
    so the service is reused.
    """

    grant: str
    edit: Edit

    async def run(self, cluster: Cluster) -> bool:
        service = cluster.store.get_service_by_name("shop_agent")
        if service is not None and service.revision > 1:
            assert await Send(RemoveService(service.id)).run(cluster)
        if service is None or service.revision > 1:
            assert await Grant("shop_agent", self.grant).run(cluster), cluster.last_error
        return await Write("shop_agent", (self.edit,), knows_hidden=True).run(cluster)


Step = Probe | Write | Send | Grant | Revoke | Crash


async def populate(cluster: Cluster) -> None:
    """Create the stacks `blog` and `shop`. As with Compose, objects of different kinds share the name `blog_data`."""
    configs = ("blog_conf", "blog_data", "shop_shared", "shop_script", "shop_web_script", "shop_job_script")
    requests = [
        *(
            CreateFile(SECRET, name, b"username=u\npassword=p")
            for name in ("blog_key", "blog_data", "shop_key", "shop_login")
        ),
        *(CreateFile(CONFIG, name, b"true") for name in configs),
        *(CreateNetwork(name, is_attachable=name == "proxy") for name in ("blog_data", "shop_net", "proxy")),
        *(CreateCsiVolume(CsiVolumeSpec(f"{stack}_disk", "disk", group=stack)) for stack in ("blog", "shop")),
        *(CreateService(make_spec(name)) for name in ("blog_web", "blog_job")),
    ]
    for request in requests:
        assert await cluster.send(ADMIN, request) is not None, cluster.last_error
    cluster.approve("blog_web", "blog_job")
    for name in ("shop_web", "shop_job"):
        assert await cluster.send(DEPLOYER, CreateService(make_spec(name))) is not None, cluster.last_error
    cluster.world.run()


def play(steps: Iterable[Step], counts: Counter[str] | None = None) -> list[bool]:
    """Run the steps in a new cluster and assert the policy after each. Return whether each step took effect."""
    outcomes: list[bool] = []

    async def run() -> AssertionError | None:
        async with open_cluster() as cluster:
            cluster.counts = Counter() if counts is None else counts
            try:
                await populate(cluster)
                for step in steps:
                    version = cluster.store.version
                    outcomes.append(await step.run(cluster))
                    if cluster.store.version != version:
                        cluster.world.run()
                        cluster.check(may_roll_back=isinstance(step, Crash))
            except AssertionError as violation:
                return violation  # raised outside of the scope, which would wrap it in an exception group
        return None

    if (violation := trio.run(run)) is not None:
        raise violation
    return outcomes
