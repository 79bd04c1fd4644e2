"""Tests what a deployer may change in a service, through every request that creates a revision."""

from __future__ import annotations

from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from attrs import evolve

from swarm.actors.control.user_permissions import authorize_message
from swarm.executors.exec import ExecSpec
from swarm.model.changes import Delete, Kind
from swarm.model.ids import RevisionNumber
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import NodeStatus
from swarm.model.specs import (
    Autoscale,
    Confinement,
    CsiVolumeSpec,
    FileReference,
    GenericResource,
    HostedImage,
    Isolation,
    LogDriver,
    MetricKind,
    Mount,
    NetworkAttachment,
    NodeDescription,
    NodeSpec,
    Port,
    ProcessSpec,
    Replicated,
    ReplicatedJob,
    ResourceRequirements,
    Resources,
    ScaleMetric,
    ServiceSpec,
    TaskSpec,
)
from swarm.model.states import FileKind, NetworkMode, Role, TaskState
from swarm.plan.access.requirements import find_revoked_option
from swarm.plan.requests import services as service_requests
from swarm.plan.requests.authorization import authorize_changes
from swarm.plan.requests.volumes import set_replication_rule
from swarm.plan.volumes import colocation
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.csi_volumes import CreateCsiVolume
from swarm.wire.messages.exec import RunExec
from swarm.wire.messages.networks import CreateNetwork
from swarm.wire.messages.secrets import CreateFile, InspectFile
from swarm.wire.messages.volumes import SetVolumeReplication
from tests.plan.conditions.findings import list_findings
from tests.plan.members import RAFT_MEMBER
from tests.plan.requests.deployers import ADMIN, ANNA, BIND, DEPLOYER, Cluster, build
from tests.plan.requests.world import NOW

SCRIPT = {"files": (FileReference(FileKind.CONFIG, "shop_script"),)}
BLOG_SECRET = {"files": (FileReference(FileKind.SECRET, "blog_db", 1),)}
BLOG_NETWORK = {"networks": (NetworkAttachment("blog_db"),)}
NFS = Mount("/n", driver_options={"type": "nfs", "o": "addr=nas", "device": ":/export/shop"})
SHOP = Confinement("shop")


@pytest.fixture
def cluster():
    return Cluster()


def refuse(function, *args, **kwargs):
    """Return the text and hint of the DENIED error that the call must raise."""
    with pytest.raises(SwarmError) as caught:
        function(*args, **kwargs)
    assert caught.value.code is ErrorCode.DENIED, caught.value
    return f"{caught.value.text} ({caught.value.details['hint']})"


def test_refusal_names_each_field_and_what_an_admin_can_grant(cluster):
    text = refuse(cluster.deploy, DEPLOYER, build(mounts=(BIND,), cap_add=("SYS_ADMIN",), task=BLOG_SECRET))
    for part in ("may not use", "bind mount of /srv in --mount (volumes)", "--cap-add SYS_ADMIN", "secret 'blog_db'"):
        assert part in text
    assert "swarm user update anna --allow-power" in text and "swarm svc update shop_web" in text


def test_refusal_does_not_reveal_whether_a_secret_exists(cluster):
    missing = refuse(cluster.deploy, DEPLOYER, build(task={"files": (FileReference(FileKind.SECRET, "blog_no"),)}))
    assert missing.replace("blog_no", "blog_db") == refuse(cluster.deploy, DEPLOYER, build(task=BLOG_SECRET))


def test_granted_name_gives_no_access_to_other_kinds_of_object(cluster):
    cluster.deploy(ADMIN, build(task=BLOG_NETWORK))
    refuse(cluster.deploy, DEPLOYER, build(task=BLOG_NETWORK | BLOG_SECRET))
    refuse(cluster.deploy, DEPLOYER, build(task=BLOG_NETWORK, mounts=(Mount("/b", "blog_db"),)))
    cluster.deploy(DEPLOYER, build(task=BLOG_NETWORK, image="nginx:2"))


@pytest.mark.parametrize(
    "wider", [{"read_only": False}, {"subpath": ""}, {"subpath": "private"}, {"source": "Blog_db"}]
)
def test_granted_volume_cannot_be_widened(cluster, wider):
    granted = Mount("/b", "blog_db", read_only=True, subpath="public")
    cluster.deploy(ADMIN, build(mounts=(granted,)))
    refuse(cluster.deploy, DEPLOYER, build(mounts=(evolve(granted, **wider),)))
    cluster.deploy(DEPLOYER, build(mounts=(evolve(granted, target="/elsewhere"),)))
    assert "foreign-volumes" in cluster.get_spec().confinement.granted


def test_label_cannot_redirect_a_granted_volume(cluster):
    mounts = (Mount("/b", 'blog_{{index .Service.Labels "v"}}'),)
    cluster.deploy(ADMIN, build(mounts=mounts, service={"labels": {"v": "public"}}))
    refuse(cluster.deploy, DEPLOYER, build(mounts=mounts, service={"labels": {"v": "db"}}))


@pytest.mark.parametrize(
    ("source", "is_own"),
    [("shop_{{.Task.Slot}}", True), ("{{.Service.Name}}-data", True), ('{{"blog_db"}}', False), ('shop{{"x"}}', False)],
)
def test_volume_name_with_placeholders_needs_the_stacks_prefix(cluster, source, is_own):
    spec = build(mounts=(Mount("/d", source),))
    if is_own:
        cluster.deploy(DEPLOYER, spec)
    else:
        refuse(cluster.deploy, DEPLOYER, spec)


def test_deployer_keeps_the_resources_that_an_admin_attached(cluster):
    attached = {
        "mounts": (NFS,),
        "isolation": Isolation(gpus="1"),
        "task": {"log_driver": LogDriver("syslog")},
        "service": {"ports": (Port(53, 53),)},
    }
    refuse(cluster.deploy, DEPLOYER, build(**attached))
    cluster.deploy(ADMIN, build(**attached))
    cluster.deploy(DEPLOYER, build(**attached, image="nginx:2"))
    assert cluster.get_spec().confinement.granted == ("gpus", "log-drivers", "ports", "storage")
    other = evolve(NFS, driver_options=NFS.driver_options | {"device": ":/export/blog"})
    refuse(cluster.deploy, DEPLOYER, build(**attached | {"mounts": (other,)}))


@pytest.mark.parametrize(
    "change",
    [
        {"image": "other"},
        {"env": ("A=1",)},
        {"task": {"force_update": 1}},
        {"service": {"ports": (Port(2375, 8080),)}},
        {"service": {"autoscale": Autoscale(1, 2, (ScaleMetric(MetricKind.COMMAND, 1, "id"),))}},
        {"service": {"autoscale": Autoscale(1, 2, (ScaleMetric(MetricKind.TOTAL, 1, "id"),))}},
    ],
)
def test_deployer_cannot_change_the_tasks_of_a_service_with_root_access(cluster, change):
    cluster.deploy(ADMIN, build(mounts=(BIND,)))
    assert "bind mount of /srv" in refuse(cluster.deploy, DEPLOYER, build(mounts=(BIND,), **change))
    cluster.set_users(evolve(ANNA, has_power=True))
    cluster.deploy(DEPLOYER, build(mounts=(BIND,), **change))


def test_deployer_with_host_privileges_gets_root_but_not_other_stacks_names(cluster):
    cluster.set_users(evolve(ANNA, has_power=True))
    cluster.deploy(DEPLOYER, build(mounts=(BIND,), isolation=Isolation(privileged=True)))
    for spec in (build("blog_web"), build(task=BLOG_SECRET)):
        with pytest.raises(SwarmError, match="blog_") as refused:
            cluster.deploy(DEPLOYER, spec)
        assert refused.value.code is ErrorCode.DENIED


def test_refusal_to_read_a_secret_names_the_action(cluster):
    with pytest.raises(SwarmError, match="may not read secret"):
        authorize_message(cluster.store, ANNA, InspectFile(FileKind.SECRET, "blog_db"))


def test_deployer_scales_and_labels_a_service_with_root_access(cluster):
    tool = ServiceSpec("shop_tool", TaskSpec(ProcessSpec(("true",))))
    cluster.deploy(ADMIN, tool)
    cluster.deploy(DEPLOYER, evolve(tool, mode=Replicated(2), labels={"a": "b"}))
    cluster.deploy(DEPLOYER, evolve(tool, autoscale=Autoscale(1, 2, (ScaleMetric(MetricKind.MEMORY, 70),))))
    refuse(cluster.deploy, DEPLOYER, evolve(tool, task=TaskSpec(ProcessSpec(("sh",)))))


def test_label_cannot_feed_a_placeholder_of_a_service_with_root_access(cluster):
    mounts = (evolve(BIND, source='/srv/{{index .Service.Labels "dir"}}'),)
    cluster.deploy(ADMIN, build(mounts=mounts, service={"labels": {"dir": "shop"}}))
    refuse(cluster.deploy, DEPLOYER, build(mounts=mounts, service={"labels": {"dir": ".."}}))
    env = ('RUN={{index .Service.Labels "run"}}',)
    cluster.deploy(ADMIN, build(mounts=(BIND,), env=env, service={"labels": {"run": "true"}}))
    refuse(cluster.deploy, DEPLOYER, build(mounts=(BIND,), env=env, service={"labels": {"run": "sh"}}))


@pytest.mark.parametrize("mode", [Replicated(), ReplicatedJob()])
@pytest.mark.parametrize("user", [build("shop_backup", mounts=(BIND,), task=SCRIPT), build("blog_web", task=SCRIPT)])
@pytest.mark.parametrize("fields", [{}, {"leave": ("shop_backup", "blog_web")}, {"data": None, "template": "golang"}])
def test_config_update_is_authorized_for_every_service_that_uses_it(cluster, mode, user, fields):
    cluster.deploy(ADMIN, evolve(user, mode=mode))
    assert user.name in refuse(cluster.update_script, DEPLOYER, **fields)
    cluster.update_script(DEPLOYER, None, labels={"a": "b"})
    cluster.update_script(ADMIN, **fields)


def test_deployers_config_update_confines_the_services_that_use_it(cluster):
    cluster.deploy(ADMIN, build(task=SCRIPT))
    cluster.update_script(DEPLOYER)
    assert cluster.get_spec().confinement.stack == "shop"


def test_sidecar_inherits_the_privileges_of_its_target(cluster):
    def sidecar(name, target):
        return build(name, isolation=Isolation(network_of=f"service:{target}"))

    cluster.deploy(ADMIN, build("shop_agent", network=NetworkMode.HOST))
    assert "shop_agent, which has --network host" in refuse(cluster.deploy, DEPLOYER, sidecar("shop_x", "shop_agent"))
    cluster.deploy(ADMIN, sidecar("shop_middle", "shop_agent"))
    refuse(cluster.deploy, DEPLOYER, sidecar("shop_x", "shop_middle"))
    refuse(authorize_message, cluster.store, ANNA, RunExec("shop_middle", ExecSpec(("sh",)), ""))


@pytest.mark.parametrize("author", [DEPLOYER, ADMIN])
def test_scaling_a_sidecar_does_not_grant_what_its_target_has_gained(cluster, author):
    sidecar = build("shop_side", isolation=Isolation(network_of="service:shop_agent"))
    cluster.deploy(DEPLOYER, sidecar)
    cluster.deploy(ADMIN, build("shop_agent", network=NetworkMode.HOST))
    cluster.deploy(author, evolve(sidecar, mode=Replicated(2)))
    assert cluster.get_spec("shop_side").confinement == SHOP


def test_admin_grants_a_targets_privileges_by_creating_the_sidecar_again(cluster):
    sidecar = build("shop_side", isolation=Isolation(network_of="service:shop_vpn"))
    cluster.deploy(DEPLOYER, sidecar)
    cluster.deploy(ADMIN, build("shop_vpn", cap_add=("CAP_NET_ADMIN",)))
    cluster.deploy(ADMIN, evolve(sidecar, task=evolve(sidecar.task, force_update=1)))
    assert cluster.get_spec("shop_side").confinement == SHOP
    cluster.apply((Delete(Kind.SERVICE, cluster.store.get_service_by_name("shop_side").id),))
    cluster.deploy(ADMIN, sidecar)
    assert cluster.get_spec("shop_side").confinement is None


def test_sidecar_cannot_join_an_old_task_with_privileges(cluster):
    cluster.deploy(ADMIN, build(mounts=(BIND,)))
    task = cluster.task(cluster.store.get_service_by_name("shop_web").id, 1)
    cluster.deploy(DEPLOYER, build())
    sidecar = build("shop_side", isolation=Isolation(network_of="service:shop_web"))
    refuse(cluster.deploy, DEPLOYER, sidecar)
    cluster.status(task, TaskState.SHUTDOWN)
    cluster.deploy(DEPLOYER, sidecar)


def set_rule(cluster, name):
    group = set_replication_rule(cluster.store, SetVolumeReplication(name, 1, 10.0, may_create=True), NOW)
    cluster.apply(authorize_changes(cluster.store, group, DEPLOYER))


def test_replication_rule_cannot_reach_another_stacks_volume(cluster):
    granted, own = Mount("/b", "blog_db", read_only=True), Mount("/d", "shop_data")
    cluster.deploy(ADMIN, build(mounts=(granted,)))
    cluster.deploy(DEPLOYER, build(mounts=(granted, own)))
    assert "blog_db" in refuse(set_rule, cluster, "shop_data")
    set_rule(cluster, "shop_more")
    assert "blog_db" in refuse(cluster.deploy, DEPLOYER, build("shop_other", mounts=(own, Mount("/m", "shop_more"))))
    cluster.deploy(DEPLOYER, build("shop_other", mounts=(Mount("/m", "shop_more"),)))


def test_rules_of_a_stack_with_a_similar_name_do_not_matter(cluster):
    cluster.apply(
        set_replication_rule(cluster.store, SetVolumeReplication("shop2_data1", 1, 10.0, may_create=True), NOW)
    )
    cluster.deploy(DEPLOYER, build(mounts=(Mount("/d", "shop_data{{.Task.Slot}}"),)))


def test_replication_check_expands_a_large_service_only_a_few_times(cluster, monkeypatch):
    own = Mount("/d", "shop_data")
    set_rule(cluster, "shop_data")
    cluster.deploy(ADMIN, build("backup", mounts=(own, *(Mount(f"/{n}", f"blog_{n}") for n in range(50)))))
    monkeypatch.setattr(colocation, "expand_volume_names", expand := Mock(wraps=colocation.expand_volume_names))
    cluster.deploy(DEPLOYER, build(mounts=(own,)))
    assert 0 < expand.call_count <= 3


@pytest.mark.parametrize("foreign", ["art_db", "zoo_db"])
def test_replication_rule_is_checked_against_each_linked_volume(cluster, foreign):
    replicated, plain = Mount("/d", "shop_data"), Mount("/x", "shop_plain")
    set_rule(cluster, "shop_data")
    cluster.deploy(ADMIN, build("shop_a", mounts=(replicated, Mount("/b", "blog_db", read_only=True))))
    cluster.deploy(ADMIN, build("shop_b", mounts=(plain, Mount("/b", foreign, read_only=True))))
    assert foreign in refuse(cluster.deploy, DEPLOYER, build("shop_c", mounts=(replicated, plain)))


def test_granted_gpus_cannot_be_swapped_for_another_vendors(cluster):
    cluster.deploy(ADMIN, build(isolation=Isolation(gpus="1")))
    refuse(cluster.deploy, DEPLOYER, build(isolation=Isolation(gpus="1", gpu_driver="amd")))
    # An unchanged Compose file yields these fields, which earlier releases did not store.
    cluster.deploy(DEPLOYER, build(isolation=Isolation(gpus="1", gpu_driver="nvidia", gpu_capabilities=("video",))))
    cluster.deploy(ADMIN, build(isolation=Isolation(gpus="1", gpu_driver="intel")))
    refuse(cluster.deploy, DEPLOYER, build(isolation=Isolation(gpus="1")))


def test_granted_gpus_cannot_be_multiplied(cluster):
    def reserve(amount):
        return build(
            task={"resources": ResourceRequirements(reservations=Resources(generic=(GenericResource("gpu", amount),)))}
        )

    cluster.deploy(ADMIN, reserve(1))
    refuse(cluster.deploy, DEPLOYER, reserve(8))


def test_rollback_does_not_restore_another_stacks_image(cluster):
    held = HostedImage("sha256:" + "a" * 64, "blog-app:latest", 1)
    cluster.node("w1", description=NodeDescription(hostname="w1", images=(held,)))
    for spec in (build("blog_web"), build(image="blog-app"), build()):
        cluster.deploy(ADMIN, spec)
    assert "blog" in refuse(cluster.roll_back, DEPLOYER)
    assert find_revoked_option(cluster.store, build(), build(image="blog-app")) == "--image"


@pytest.mark.parametrize("to", [None, RevisionNumber(1)])
@pytest.mark.parametrize("former", [build(isolation=Isolation(privileged=True)), build(task=BLOG_NETWORK)])
def test_rollback_does_not_restore_what_an_admin_removed(cluster, former, to):
    cluster.deploy(ADMIN, former)
    cluster.deploy(ADMIN, build())
    refuse(cluster.roll_back, DEPLOYER, to=to)
    cluster.roll_back(ADMIN, to=to)


def test_deployer_rolls_back_an_ordinary_change(cluster):
    cluster.deploy(ADMIN, build(image="httpd"))
    cluster.deploy(DEPLOYER, build())
    cluster.roll_back(DEPLOYER)
    assert cluster.get_spec().task.runtime.image == "httpd"


def test_exec_waits_until_old_tasks_have_lost_what_an_admin_removed(cluster):
    cluster.deploy(ADMIN, build(task=BLOG_NETWORK))
    cluster.task(cluster.store.get_service_by_name("shop_web").id, 1)
    request = RunExec("shop_web", ExecSpec(("sh",)), "")
    authorize_message(cluster.store, ANNA, request)
    cluster.deploy(ADMIN, build())
    assert "old tasks" in refuse(authorize_message, cluster.store, ANNA, request)


def test_transaction_is_authorized_independently_of_the_gate(cluster):
    cluster.deploy(ADMIN, build("blog_web"))
    refuse(authorize_changes, cluster.store, service_requests.remove_service(cluster.store, "blog_web")[1], DEPLOYER)


def test_host_port_of_another_stack_is_refused(cluster):
    ports = {"ports": (Port(80, 8080),)}
    cluster.deploy(DEPLOYER, build("shop_a", service=ports))
    cluster.deploy(DEPLOYER, build("shop_b", service=ports))
    cluster.deploy(ADMIN, build("blog_web", service=ports))
    assert "8080/tcp" in refuse(cluster.deploy, DEPLOYER, build("shop_c", service=ports))
    cluster.deploy(DEPLOYER, build("shop_a", service=ports, image="nginx:2"))


@pytest.mark.parametrize(
    "request_",
    [
        *(CreateNetwork("shop_lan", subnet) for subnet in ("192.168.0.0/16", "10.64.0.0/10", "10.70.9.0/24", "x")),
        CreateNetwork("shop_lan", has_ipv6=True, subnet_ipv6="2001:db8::/64"),
        CreateNetwork("shop_lan", labels={STACK_LABEL: "blog"}),
        CreateFile(FileKind.CONFIG, "shop_c", b"", {STACK_LABEL: "blog"}),
        CreateCsiVolume(CsiVolumeSpec("shop_v", "nfs", options={"share": "/blog"})),
        CreateCsiVolume(CsiVolumeSpec("shop_v", "disk", options={"fsType": "nfs"})),
        CreateCsiVolume(CsiVolumeSpec("shop_v", "disk", mount_options=("bind",))),
    ],
)
def test_fields_of_other_requests_are_checked(cluster, request_):
    cluster.node("w1", status=NodeStatus(address="10.70.0.5"))
    refuse(authorize_message, cluster.store, ANNA, request_)
    authorize_message(cluster.store, ANNA, CreateNetwork("shop_lan", "10.80.0.0/24", has_ipv6=True))
    authorize_message(cluster.store, ANNA, CreateCsiVolume(CsiVolumeSpec("shop_v", "disk", options={"type": "ssd"})))


def test_revision_records_its_confinement_and_ignores_a_client_supplied_one(cluster):
    forged = {"confinement": Confinement("blog", granted=("binds",))}
    cluster.deploy(DEPLOYER, build(service=forged))
    service = cluster.store.get_service_by_name("shop_web")
    assert service.spec.confinement == cluster.store.revision(service.id, service.revision).spec.confinement == SHOP
    for sent in (forged, {}):
        cluster.deploy(DEPLOYER, build(service=sent))
        assert cluster.store.get_service_by_name("shop_web").revision == 1, "an unchanged spec makes no revision"
    cluster.deploy(DEPLOYER, build(service=forged, image="nginx:2"))
    assert cluster.get_spec().confinement == SHOP
    cluster.deploy(ADMIN, build("shop_admins", service=forged))
    assert cluster.get_spec("shop_admins").confinement is None


def test_admins_change_grants_only_what_its_spec_asks_for(cluster):
    cluster.deploy(DEPLOYER, build())
    cluster.deploy(ADMIN, build(task={"force_update": 1}))
    assert cluster.get_spec().confinement == SHOP
    cluster.deploy(ADMIN, build(mounts=(BIND,)))
    assert cluster.get_spec().confinement.granted == ("binds",)
    cluster.deploy(ADMIN, build(image="blog-app"))
    cluster.deploy(DEPLOYER, build(image="blog-app", env=("A=1",)))
    assert cluster.get_spec().confinement.granted == ("chosen-image",)
    cluster.deploy(DEPLOYER, build())
    assert cluster.get_spec().confinement == SHOP


def test_scaling_does_not_confine_an_admins_service(cluster):
    cluster.deploy(ADMIN, build())
    cluster.deploy(DEPLOYER, build(service={"mode": Replicated(2)}))
    assert cluster.get_spec().confinement is None


def test_older_manager_gets_no_confinement_but_the_checks_apply(cluster):
    cluster.node("old", role=Role.MANAGER, manager=RAFT_MEMBER, description=NodeDescription(hostname="old", version=6))
    cluster.deploy(DEPLOYER, build())
    assert cluster.get_spec().confinement is None
    refuse(cluster.deploy, DEPLOYER, build(mounts=(BIND,)))


@pytest.mark.parametrize("role", Role)
def test_older_node_outside_raft_does_not_switch_confinement_off(cluster, role):
    old = NodeDescription(hostname="old", version=6)
    cluster.node("old", role=role, spec=NodeSpec(desired_role=Role.MANAGER), description=old)
    cluster.deploy(DEPLOYER, build())
    assert cluster.get_spec().confinement is not None


def store_unchecked(cluster, author, spec):
    """Store a revision without authorization checks, as earlier releases did."""
    former = cluster.store.get_service_by_name(spec.name)
    if former is None:
        cluster.apply(service_requests.create_service(cluster.store, spec, author, NOW, cluster.ids)[1])
    else:
        cluster.apply(service_requests.update_service(cluster.store, former.id, former.version, spec, author, NOW))


def examine(cluster):
    return list_findings(SimpleNamespace(store=cluster.store, now=0.0), "access")


HIDDEN_BIND = Mount("/h", "shop_a", driver_options={"type": "tmpfs", "device": "/srv", "o": '{{"bind"}}'})


def test_doctor_reports_a_revision_that_its_deployer_could_no_longer_create(cluster):
    store_unchecked(cluster, DEPLOYER, build(mounts=(HIDDEN_BIND,)))
    cluster.deploy(DEPLOYER, build(mounts=(HIDDEN_BIND,), service={"mode": Replicated(2)}))
    (finding,) = examine(cluster)
    assert "revision 1 of shop_web was created by @anna" in finding.text and "(binds)" in finding.text
    assert not finding.is_suggestion
    cluster.set_users()
    assert examine(cluster)[0].is_suggestion, "a removed user may have been an admin"
    cluster.set_users(ANNA)
    cluster.deploy("m" * 25, build(mounts=(HIDDEN_BIND,), task={"force_update": 1}))
    assert not examine(cluster), "the forced update approves it"


def test_doctor_ignores_what_an_admin_set_or_removed(cluster):
    store_unchecked(cluster, ADMIN, build(mounts=(NFS,), task=BLOG_NETWORK))
    store_unchecked(cluster, DEPLOYER, build(mounts=(NFS,), task=BLOG_NETWORK, image="nginx:2"))
    assert not examine(cluster)
    store_unchecked(cluster, DEPLOYER, build(task=BLOG_NETWORK | BLOG_SECRET))
    (finding,) = examine(cluster)
    assert "--secret" in finding.text and "blog_db" not in finding.text
    cluster.deploy(ADMIN, build())
    assert not examine(cluster)
