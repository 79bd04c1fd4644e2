"""Plants distinctive strings in a simulated cluster, and searches everything that a viewer and a deployer receive."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from typing import Any

import pytest
import trio
from attrs import evolve

from swarm.actors.control.api import CREDENTIALS_DROPPED_WARNING
from swarm.ca.certificates import KEY_RANDOM_BYTES, create_csr, generate_key
from swarm.ca.credentials import Credentials
from swarm.executors.exec import ExecSpec
from swarm.model.backups.policy import Retention
from swarm.model.backups.targets import TargetConnection
from swarm.model.hidden import get_registry_auth
from swarm.model.ids import Instant, RevisionNumber
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import Service
from swarm.model.specs import (
    ContainerSpec,
    CsiVolumeSpec,
    FileReference,
    Mount,
    Replicated,
    ReplicatedJob,
    ServiceSpec,
    TaskSpec,
)
from swarm.model.stacks import StackDeclaration, StackFile
from swarm.model.states import Availability, FileKind
from swarm.model.users import UserRole
from swarm.ports.entropy import SeededEntropy
from swarm.runtime.errors import SwarmError
from swarm.runtime.message import Request
from swarm.testing.executor import SimulatedMachine, TaskScript
from swarm.testing.sim.machine import SimClock, SimMachine
from swarm.testing.sim.ports import SimPorts
from swarm.testing.world import World
from swarm.wire.codec import encode_reply, get_declaration
from swarm.wire.messages import (
    alerts,
    backup_jobs,
    backups,
    certificates,
    control,
    cron_runs,
    csi_volumes,
    data_mounts,
    doctor,
    events,
    exec,
    image_uploads,
    images,
    losses,
    names,
    networks,
    node,
    one_off,
    overview,
    rebalance,
    roots,
    routes,
    secrets,
    stacks,
    traffic,
    usage,
    users,
    volume_restores,
    volumes,
    what_if,
)
from swarm.wire.messages.docker import ConnectDocker
from swarm.wire.messages.host_checks import LocatePaths
from swarm.wire.permissions import get_rule
from swarm.wire.registry import list_declarations
from swarm.wire.routing.link import Link
from swarm.wire.routing.links import open_links
from tests.sim.intruder import DenyAllHandler
from tests.sim.scenario_helpers import assert_no_violations
from tests.sim.storm.features.base import get_target_actor
from tests.sim.storm.features.users import _WithCertificate
from tests.sim.test_networks import simulated_containers

SECRET, CONFIG = FileKind.SECRET, FileKind.CONFIG
LOGIN = "canary-login"
CANARIES = {"bank_canary_key", "bank_canary_old", "bank_canary_csi", "bank_canary_stack", "canary-password", LOGIN}
BANK_KEY = FileReference(SECRET, "bank_canary_key")
SHARE = {"type": "cifs", "device": "//nas/x", "o": "addr=nas"}
STREAM_S = 20.0
TARGET_SECRETS = {"AWS_ACCESS_KEY_ID": "canary-access-key", "AWS_SECRET_ACCESS_KEY": "canary-secret-key"}
TARGET_PASSWORD = "canary-of-the-target"
"""Not even an admin may receive these."""


def make_spec(name: str, *files: FileReference, mounts: tuple[Mount, ...] = ()) -> ServiceSpec:
    runtime = ContainerSpec("registry.example/app", registry_auth=LOGIN, mounts=mounts)
    return ServiceSpec(name, TaskSpec(runtime, files=files))


def declare_stack(name: str, secret: str) -> StackDeclaration:
    labels = {STACK_LABEL: name}
    spec = evolve(make_spec(f"{name}_api", FileReference(SECRET, secret)), labels=labels)
    return StackDeclaration(name, files=(StackFile(SECRET, secret, b"canary-password", labels),), services=(spec,))


def change_task(spec: ServiceSpec, **fields: Any) -> ServiceSpec:
    return evolve(spec, task=evolve(spec.task, **fields))


async def ask_as_admin(world: World, request: Request[Any]) -> Any:
    return await world.ask("m1", request, to=get_target_actor(request))


def get_service(world: World, name: str) -> Service:
    service = world.checkers.store.get_service_by_name(name)
    assert service is not None
    return service


@asynccontextmanager
async def log_in(world: World, access: UserRole) -> AsyncIterator[Link]:
    """Add a user, and connect from their machine to the manager that is not the leader."""
    name, granted = access.name.lower(), ("shop",) if access is UserRole.DEPLOYER else ()
    invitation = await ask_as_admin(world, users.WriteUser(name, access, granted))
    entropy, clock = SeededEntropy(name), world.nodes["m1"].machine.clock
    key = generate_key(entropy.bytes(KEY_RANDOM_BYTES))
    issued = await ask_as_admin(world, users.LogIn(invitation.token, create_csr(key)))
    await trio.sleep(1)
    laptop = SimMachine(name, entropy, SimulatedMachine(), SimClock(clock.skew_s, clock.epoch_s))
    ports = SimPorts(laptop, world.network, world.level)
    async with (
        ports.open_net() as net,
        open_links(_WithCertificate(net), DenyAllHandler(), clock=ports.clock, entropy=ports.entropy) as links,
    ):
        net.set_credentials(Credentials(issued.pem, key, issued.root_pem))
        yield await links.dial(world.nodes["m2"].machine.address, anonymous=True, timeout_s=5)


async def plant_canaries(world: World) -> None:
    """Create the stacks `bank` and `shop`. An admin has attached a login and secrets of `bank` to `shop_web`."""
    error = "secret bank_canary_key cannot be given to its task; mount data: user=b,password=canary-password"
    world.executors = simulated_containers
    world.script = lambda workload: TaskScript(prepare_error=error if workload.spec.name == "bank_failing" else "")
    await world.boot(2, 0)
    for name in ("bank_canary_key", "bank_canary_old", "bank_canary_csi", "shop_key"):
        await ask_as_admin(world, secrets.CreateFile(SECRET, name, b"username=u\npassword=p"))
    await ask_as_admin(world, secrets.CreateFile(CONFIG, "shop_conf", b"one"))
    await ask_as_admin(world, networks.CreateNetwork("bank_net"))
    connection = TargetConnection("s3:https://s3.example/bucket", TARGET_SECRETS)
    await ask_as_admin(world, backups.AddBackupTarget("offsite", connection, TARGET_PASSWORD))
    disk = CsiVolumeSpec(
        "bank_disk", "disk", secrets={"key": "bank_canary_csi"}, mount_options=("password=canary-password",)
    )
    await ask_as_admin(world, csi_volumes.CreateCsiVolume(disk))
    share = Mount("/share", driver_options={**SHARE, "credentials": BANK_KEY.name})
    inline = Mount("/inline", "bank_data", driver_options={**SHARE, "o": "addr=nas,password=canary-password"})
    old = FileReference(SECRET, "bank_canary_old")
    for spec in (
        make_spec("bank_web", BANK_KEY, old, mounts=(share, inline)),
        make_spec("bank_failing", BANK_KEY),
        make_spec("shop_web", BANK_KEY, old, FileReference(CONFIG, "shop_conf"), mounts=(share,)),
        evolve(make_spec("shop_job", BANK_KEY), mode=ReplicatedJob()),
    ):
        await ask_as_admin(world, control.CreateService(spec))
    for name in ("bank_web", "shop_web"):
        service = get_service(world, name)
        files = tuple([use for use in service.spec.task.files if use.name != old.name])
        await ask_as_admin(
            world, control.UpdateService(service.id, service.version, change_task(service.spec, files=files))
        )
    await ask_as_admin(world, stacks.DeployStack(declare_stack("bank", "bank_canary_stack")))
    await trio.sleep(30)
    await ask_as_admin(world, secrets.RemoveFiles(SECRET, (old.name,)))
    await ask_as_admin(world, secrets.UpdateFile(SECRET, BANK_KEY.name, b"username=u\npassword=q"))
    await trio.sleep(30)


def list_reads(world: World) -> Iterator[Any]:
    store, node_id = world.checkers.store, world.nodes["m2"].node_id
    yield from (users.WhoAmI(), node.GetNodeStatus(), control.GetCluster(), roots.GetRoot(), control.ListNodes())
    yield users.RenewLogin(create_csr(generate_key(bytes(range(KEY_RANDOM_BYTES)))))
    yield from (control.GetNode(node_id), control.WatchDrain(node_id), control.ListServices(), control.ListTasks())
    for service in store.services():
        name = service.spec.name
        yield from (control.GetService(name), control.ExplainService(name), control.ListRevisions(name))
        yield from (control.WatchService(service.id, patience_s=1), control.FollowLogs(name))
        yield from (control.GetTask(task.id) for task in [*store.tasks_of_service(service.id)][:1])
    yield from (names.GetNames(what) for what in ("service", "secret", "config", "volume"))
    yield from (events.FollowEvents(since=Instant(1.0)), overview.WatchCluster(), doctor.ExamineCluster())
    yield from (what_if.RunWhatIf(lost=(node_id,)), rebalance.PlanRebalance(), images.ListImages(), usage.GetUsage(()))
    yield from (images.LookUpImage("bank-web", "bank_web"), users.CreateAccessToken("viewer", 3600))
    yield images.FindNewerImage(("bank_web",), tag_age_s=3600.0)
    yield from (users.CreateAccessToken("deployer", 3600), users.RevokeAccessTokens("deployer", ("unknown",)))
    yield backups.ListBackupTargets()
    yield alerts.ListAlerts(includes_resolved=True)
    yield from (certificates.ListCertificates(), traffic.GetTraffic(), traffic.GetAccessLog(10))
    yield from (usage.GetClusterUsage(), usage.GetUsageHistory(Instant(0.0)))
    yield routes.CountRequestOutcomes("bank")
    yield from (routes.ListRoutes(), routes.WatchRoutes(tuple([service.id for service in store.services()])))
    yield routes.SetMaintenance(tuple(sorted(store.routes.list_hosts())), is_on=False)
    yield from (networks.ListNetworks(), networks.InspectNetwork("bank_net"), volumes.ListVolumes())
    yield from (data_mounts.ListAnonymousVolumes(), data_mounts.PruneAnonymousVolume("0123456789ab"))
    yield from (volumes.InspectVolume("bank_disk"), volumes.ListVolumeDirectories("bank_data"))
    yield from (secrets.ListFiles(SECRET), secrets.ListFiles(CONFIG), secrets.InspectFile(SECRET, "shop_key"))
    yield from (stacks.ListReleases("bank"), stacks.WatchRelease("bank", 1), LocatePaths(("/srv",)))
    yield from (stacks.ListPathRecords("bank"), stacks.CheckPathCopy("bank", "/srv", "bank_data"))
    yield from (secrets.ReadConfig("shop_conf"), ConnectDocker("session"))


def list_writes(world: World, visible: ServiceSpec) -> Iterator[Any]:
    """Yield a deployer's requests. `visible` is the spec of `shop_web` as they read it."""
    clashing = change_task(visible, files=(FileReference(CONFIG, "shop_conf", target="/run/secrets"),))
    for spec in (evolve(visible, mode=Replicated(2)), clashing):
        for plan_only in (True, False):
            service = get_service(world, "shop_web")
            yield control.UpdateService(service.id, service.version, spec, plan_only)
    yield control.CreateService(ServiceSpec("shop_new", TaskSpec(ContainerSpec("app"))))
    yield from (control.RollbackService("shop_web"), control.RollbackService("shop_web", RevisionNumber(1)))
    yield from (cron_runs.StartJobRun("shop_job"), exec.RunExec("shop_web", ExecSpec(("true",)), "session"))
    yield from (networks.CreateNetwork("shop_net"), networks.RemoveNetworks(("shop_net",)))
    yield volumes.SetVolumeReplication("shop_data", 1, may_create=True)
    yield from (backups.SetBackupPolicy("shop_data", "offsite"), backups.BackUpVolume("shop_data"))
    yield from (losses.PreviewServiceRollback("shop_web"), losses.PreviewServiceRemoval(("shop_web",)))
    yield from (losses.PreviewPromotion("shop_data"), volumes.PromoteDirectory("shop_data", "unknown"))
    yield losses.PreviewVolumeRetention("shop_data", None, Retention(last=1))
    yield from (backups.ListVolumeBackups("shop_data"), backup_jobs.FollowBackupOperation("unknown"))
    yield from (volume_restores.RestoreVolume("shop_data"), volume_restores.InspectRestore("unknown"))
    yield from (volume_restores.ConfirmRestore("shop_data", "unknown"), volume_restores.CancelRestore("shop_data"))
    yield from (volume_restores.VerifyBackup("shop_data"), volume_restores.InspectVerification("unknown"))
    yield volume_restores.CancelVerification("shop_data")
    yield csi_volumes.CreateCsiVolume(CsiVolumeSpec("shop_disk", "disk"))
    yield csi_volumes.UpdateCsiVolume("shop_disk", Availability.PAUSE)
    yield volumes.RemoveVolumes(("shop_disk",), force=True)
    yield from (image_uploads.UploadImage("shop-web"), image_uploads.SendLayerChunk("upload", "layer", b""))
    yield from (image_uploads.CompleteUpload("upload"), images.SpreadImage(f"sha256:{'1' * 64}"))
    yield from (one_off.RemoveOneOffTask(task.id) for task in [*world.checkers.store.tasks()][:1])
    declaration = declare_stack("shop", "shop_stack_key")
    yield from (stacks.UploadStackFragment(declaration), stacks.DeployStack(declaration))
    yield from (stacks.RollbackStack("shop"), stacks.RemoveStack("shop"))
    yield secrets.CreateFile(SECRET, "shop_new", b"new")
    yield from (secrets.UpdateFile(CONFIG, "shop_conf", b"two", plan_only=plan) for plan in (True, False))
    yield from (secrets.RemoveFiles(CONFIG, ("shop_conf",)), control.RemoveService("shop_web"))


async def receive_all(link: Link, message: Any) -> bytes:
    """Return the encoded reply, or the items of a stream, followed by the error if there is one."""
    ref, declared, received = link.ref(get_target_actor(message)), get_declaration(message), b""
    try:
        if isinstance(message, Request):
            return encode_reply(declared, await ref.ask(message, timeout_s=30))
        with trio.move_on_after(STREAM_S):
            async with ref.stream(message) as inlet:
                async for item in inlet:
                    received += encode_reply(declared, item)
    except SwarmError as error:
        assert "only admins may see" not in error.text
        received += f"{error.text} {error.details}".encode()
    return received


@pytest.mark.parametrize("access", list(UserRole), ids=lambda access: access.name.lower())
def test_no_reply_contains_a_canary(access: UserRole) -> None:
    """The admin case is the control: an admin must find every canary."""
    leaks: set[tuple[str, str]] = set()
    sent: set[type] = set()

    async def story(world: World) -> None:
        await plant_canaries(world)
        cluster = world.checkers.store.cluster
        assert cluster is not None
        keys = {
            "root key": cluster.root_key,
            "worker token": cluster.tokens.worker.encode(),
            "manager token": cluster.tokens.manager.encode(),
        }
        canaries = {canary: canary.encode() for canary in CANARIES} | ({} if access is UserRole.ADMIN else keys)
        canaries |= {secret: secret.encode() for secret in (*TARGET_SECRETS.values(), TARGET_PASSWORD)}
        async with log_in(world, access) as link:
            visible = (await link.ref("control").ask(control.GetService("shop_web"), timeout_s=30)).service.spec
            for messages in (list_reads(world), list_writes(world, visible)):
                for message in messages:
                    received = await receive_all(link, message)
                    sent.add(type(message))
                    leaks.update((type(message).__name__, name) for name, data in canaries.items() if data in received)

    assert_no_violations("canaries", story)
    assert sent >= {one.cls for one in list_declarations() if get_rule(one.cls).access < UserRole.ADMIN}, (
        "add new messages to this test"
    )
    if access is UserRole.ADMIN:
        assert {name for _, name in leaks} == CANARIES
    else:
        assert sorted(leaks) == []


def test_deployer_update_preserves_redacted_fields() -> None:
    async def story(world: World) -> None:
        await plant_canaries(world)
        before = get_service(world, "shop_web")
        async with log_in(world, UserRole.DEPLOYER) as link:

            async def update(**fields: Any) -> control.ServiceWriteResult:
                service = (await link.ref("control").ask(control.GetService("shop_web"), timeout_s=30)).service
                spec = change_task(service.spec, runtime=evolve(service.spec.task.runtime, **fields))
                return await link.ref("control").ask(
                    control.UpdateService(service.id, service.version, spec), timeout_s=30
                )

            assert (await update()).service.spec.task != before.spec.task, "parts of it are hidden"
            assert get_service(world, "shop_web").spec.task == before.spec.task
            assert CREDENTIALS_DROPPED_WARNING not in (await update(image="registry.example/app:2")).warnings
            task = get_service(world, "shop_web").spec.task
            assert task == evolve(
                before.spec.task, runtime=evolve(before.spec.task.runtime, image="registry.example/app:2")
            )
            await trio.sleep(30)
            assert CREDENTIALS_DROPPED_WARNING in (await update(image="other.example/app")).warnings
            assert get_registry_auth(get_service(world, "shop_web").spec) == ""

    assert_no_violations("hidden", story)


def test_refused_rollback_does_not_name_a_revoked_secret() -> None:
    async def story(world: World) -> None:
        await plant_canaries(world)
        service = get_service(world, "shop_web")
        await ask_as_admin(world, control.UpdateService(service.id, service.version, make_spec("shop_web")))
        async with log_in(world, UserRole.DEPLOYER) as link:
            refusals.append(await receive_all(link, control.RollbackService("shop_web")))

    refusals: list[bytes] = []
    assert_no_violations("revoked", story)
    assert b"may not" in refusals[0] and b"canary" not in refusals[0]
