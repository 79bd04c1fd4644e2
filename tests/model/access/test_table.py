"""Tests for the allow-list: every field is classified, and each dangerous value needs the right privilege."""

from __future__ import annotations

from typing import get_args

import attrs
import pytest
from attrs import evolve, frozen

from swarm.actors.control.user_permissions import REQUEST_ALLOW_LIST
from swarm.model.access.field_rules import AccessContext, FieldRuleKind
from swarm.model.access.privileges import Privilege
from swarm.model.access.table import SPEC_ALLOW_LIST, find_privileges
from swarm.model.host_privileges import find_refusable_privileges
from swarm.model.specs import (
    Autoscale,
    ContainerSpec,
    GenericResource,
    GenericSpec,
    Isolation,
    LogDriver,
    MetricKind,
    Mount,
    Port,
    ProcessSpec,
    ResourceRequirements,
    Resources,
    ScaleMetric,
    ServiceSpec,
    TaskSpec,
)
from swarm.model.states import MountType, NetworkMode, PidMode
from swarm.model.users import UserRole
from swarm.model.volumes.network_shares import add_share_credentials
from swarm.wire.permissions import get_rule
from tests.wire.test_access import MESSAGES

PLAIN = ContainerSpec("nginx")
NFS = {"type": "nfs", "o": "addr=10.0.0.1", "device": ":/data"}
CIFS = {"type": "cifs", "o": "addr=nas,vers=3.0", "device": "//nas/media", "credentials": "shop_login"}
TMPFS = {"type": "tmpfs", "device": "tmpfs", "o": "size=100m,uid=1000"}


def list_classes(annotation):
    if isinstance(annotation, type) and attrs.has(annotation):
        return [annotation]
    return [cls for argument in get_args(annotation) for cls in list_classes(argument)]


def test_every_field_of_a_deployer_request_is_classified():
    pending = [one.cls for one in MESSAGES if get_rule(one.cls).access is UserRole.DEPLOYER]
    seen = set()
    while pending:
        cls = pending.pop()
        if cls in seen:
            continue
        seen.add(cls)
        fields = attrs.fields(attrs.resolve_types(cls))
        assert REQUEST_ALLOW_LIST.get_rules(cls).keys() == {field.name for field in fields}, cls
        for field in fields:
            inner = list_classes(field.type)
            if field.name != "declaration":  # authorized as the requests that its steps stand for
                pending += inner
            # Classifying this field as FREE would hide the rules for the objects inside it. The excluded cases are
            # checked elsewhere.
            if inner and field.name not in ("spec", "confinement") and cls is not ProcessSpec:
                assert REQUEST_ALLOW_LIST.get_rules(cls)[field.name].kind is not FieldRuleKind.FREE, (cls, field.name)
    assert seen >= REQUEST_ALLOW_LIST.verdicts.keys()


def test_unclassified_field_needs_host_privileges():
    @frozen
    class Newer:
        feature: bool = False

    assert [one.privilege for one in SPEC_ALLOW_LIST.find_requirements(Newer(True), AccessContext())] == [
        Privilege.PRIVILEGED
    ]
    assert not [*SPEC_ALLOW_LIST.find_requirements(Newer(), AccessContext())]


def build_spec(runtime=PLAIN, *, task=None, **fields):
    return ServiceSpec("shop_web", TaskSpec(runtime, **(task or {})), **fields)


def build_container_spec(**fields):
    return build_spec(evolve(PLAIN, **fields))


def build_isolation_spec(**fields):
    return build_container_spec(isolation=Isolation(**fields))


def build_volume_spec(options, driver="", **changes):
    return build_container_spec(mounts=(Mount("/x", "shop_v", driver=driver, driver_options=options | changes),))


def build_autoscale_spec(url):
    return build_spec(autoscale=Autoscale(1, 2, (ScaleMetric(MetricKind.URL, 1.0, url),)))


def list_privileges(spec):
    return {one.privilege for one in SPEC_ALLOW_LIST.find_requirements(spec, AccessContext(spec))} - {None}


@pytest.mark.parametrize(
    "spec",
    [
        build_container_spec(cap_add=("NET_BIND_SERVICE", "cap_chown"), security_opt=("no-new-privileges:true",)),
        build_container_spec(
            ulimits=("memlock=-1", "nofile=65536"), sysctls={"net.core.somaxconn": "1024"}, oom_score_adj=500
        ),
        build_container_spec(
            mounts=(Mount("/a", "shop_a"), Mount("/b", type=MountType.TMPFS, options=("exec", "uid=5")))
        ),
        build_isolation_spec(runtime="runsc", ipc="private", cgroupns="private", network_of="none"),
        build_volume_spec(CIFS),
        build_volume_spec(add_share_credentials(CIFS, "username=me\npassword=a,sec=krb5 b\ndomain=W")),
        build_volume_spec(TMPFS),
        build_volume_spec({"size": "10G"}),
        build_spec(task={"log_driver": LogDriver("json-file", {"max-size": "10m"})}),
        build_spec(ports=(Port(80, 80), Port(443, 443), Port(22, 2222), Port(22))),
        build_autoscale_spec("http://localhost/load"),
    ],
)
def test_ordinary_settings_need_no_privilege(spec):
    assert list_privileges(spec) == set()


NEEDS = {
    Privilege.PROCESSES: [build_spec(ProcessSpec(("true",))), build_spec(ProcessSpec(())), build_spec(GenericSpec(""))],
    Privilege.PRIVILEGED: [
        build_isolation_spec(privileged=True),
        build_isolation_spec(runtime="runc"),
        build_container_spec(cap_add=("SYS_ADMIN",)),
        build_container_spec(cap_add=("ALL",)),
        build_container_spec(security_opt=("seccomp=unconfined",)),
        build_container_spec(security_opt=("no-new-privileges=false",)),
    ],
    Privilege.HOST_NAMESPACES: [
        *(build_isolation_spec(**{name: "host"}) for name in ("ipc", "userns", "cgroupns", "uts")),
        build_isolation_spec(ipc="container:db"),
        build_isolation_spec(network_of="container:db"),
        build_isolation_spec(network_of="host"),
        build_container_spec(pid=PidMode.HOST),
        build_container_spec(network=NetworkMode.HOST),
    ],
    Privilege.DEVICES: [build_container_spec(devices=("/dev/sda:/dev/sda:rwm",))],
    Privilege.GPUS: [
        build_isolation_spec(gpus="all"),
        build_isolation_spec(runtime="nvidia"),
        build_spec(
            task={"resources": ResourceRequirements(reservations=Resources(generic=(GenericResource("GPU", 1),)))}
        ),
    ],
    Privilege.BINDS: [
        build_container_spec(mounts=(Mount("/x", "/etc", MountType.BIND),)),
        build_container_spec(mounts=(Mount("/x", type=MountType.TMPFS, options=("size=1,bind",)),)),
        build_container_spec(mounts=(Mount("/x", driver_options={"type": "none", "o": "bind", "device": "/"}),)),
        build_volume_spec({"type": "ext4", "device": "/dev/sda"}, "local"),
        build_volume_spec({"type": "overlay", "device": "overlay", "o": "lowerdir=/etc:/root"}),
        build_volume_spec({"type": "proc", "device": "proc"}),
        build_volume_spec({"mountpoint": "/srv"}, "local-persist"),
        build_volume_spec(NFS, o="rw,rbind", device="/"),
        build_volume_spec(TMPFS, o='{{"bind"}}', device="/srv"),
        build_volume_spec(TMPFS, o='{{"bind"}}'),
        build_volume_spec(TMPFS, device="/srv"),
        build_volume_spec(TMPFS, type='{{"tmpfs"}}'),
        build_volume_spec(CIFS, device="/srv/marker"),
        build_volume_spec(CIFS, device="//srv/marker", o="username=x,password=y,,bind"),
        build_volume_spec(CIFS, o="remount"),
    ],
    Privilege.STORAGE: [
        build_volume_spec(NFS),
        build_volume_spec({}, "any-plugin"),
        build_volume_spec({"size": "10"}, "rexray/ebs"),
        build_volume_spec({"type": "cifs", "device": "//nas/blog", "o": "guest"}),
        build_volume_spec(CIFS, o="sec=krb5"),
        build_volume_spec(CIFS, o="password=x,,,sec=krb5"),
        build_volume_spec(CIFS, o="username=x,,multiuser"),
        build_volume_spec(CIFS, o="addr=127.0.0.1"),
        build_volume_spec(CIFS, device="//localhost/root"),
        build_volume_spec(CIFS, device='//nas/{{index .Service.Labels "a"}}'),
    ],
    Privilege.LOG_DRIVERS: [
        build_spec(task={"log_driver": LogDriver("syslog", {"syslog-address": "unix:///run/x"})}),
        build_spec(task={"log_driver": LogDriver("", {"syslog-address": "unix:///run/x"})}),
    ],
    Privilege.KERNEL_SETTINGS: [
        build_container_spec(oom_score_adj=-1000),
        build_container_spec(ulimits=("rtprio=99",)),
        build_container_spec(cap_add=("net_raw",)),
        build_container_spec(sysctls={"net.ipv4.conf.all.route_localnet": "1"}),
    ],
    Privilege.PORTS: [build_spec(ports=(Port(80, number),)) for number in (22, 53, 4242, 4243, 4789)],
    Privilege.NODE_NETWORK: [build_autoscale_spec("http://queue.example/length"), build_autoscale_spec("http://[")],
}


@pytest.mark.parametrize(("privilege", "spec"), [(key, spec) for key, specs in NEEDS.items() for spec in specs])
def test_dangerous_setting_needs_its_privilege(privilege, spec):
    assert list_privileges(spec) == {privilege}


@pytest.mark.parametrize(
    ("privilege", "kind"),
    [
        (Privilege.PRIVILEGED, "privileged"),
        (Privilege.HOST_NAMESPACES, "host-namespaces"),
        (Privilege.DEVICES, "devices"),
        (Privilege.GPUS, "devices"),
        (Privilege.BINDS, "binds"),
    ],
)
def test_node_enforces_the_same_privilege_table(privilege, kind):
    for spec in NEEDS[privilege]:
        assert (find_privileges(spec), find_refusable_privileges(spec)) == ({privilege}, {kind})


@pytest.mark.parametrize(
    "content",
    ["username=x,bind", "bind=1", "username=x\no=bind", "password=Sesame,bind", "domain=a,sec=krb5", "addr=::1"],
)
def test_share_credentials_cannot_inject_mount_options(content):
    with pytest.raises(ValueError, match="line") as caught:
        add_share_credentials(CIFS, content)
    assert "Sesame" not in str(caught.value)
