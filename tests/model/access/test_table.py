"""The allow-list: every field has a verdict, and each dangerous value needs the right privilege."""

from __future__ import annotations

from typing import get_args

import attrs
import pytest
from attrs import evolve, frozen

from swarm.actors.control.user_permissions import REQUESTS, RULES
from swarm.model.access.field_rules import Surroundings, VerdictKind
from swarm.model.access.privileges import Privilege
from swarm.model.access.table import SPECS, find_privileges
from swarm.model.host_privileges import powers_of
from swarm.model.specs import (
    Autoscale,
    ContainerSpec,
    GenericResource,
    GenericSpec,
    Isolation,
    LogDriver,
    Measure,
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
from swarm.model.users import Access
from swarm.model.volumes.network_shares import with_login

PLAIN = ContainerSpec("nginx")
NFS = {"type": "nfs", "o": "addr=10.0.0.1", "device": ":/data"}
CIFS = {"type": "cifs", "o": "addr=nas,vers=3.0", "device": "//nas/media", "credentials": "shop_login"}
TMPFS = {"type": "tmpfs", "device": "tmpfs", "o": "size=100m,uid=1000"}


def list_classes(annotation):
    if isinstance(annotation, type) and attrs.has(annotation):
        return [annotation]
    return [cls for argument in get_args(annotation) for cls in list_classes(argument)]


def test_every_field_of_a_deployers_request_has_a_verdict():
    pending = [cls for cls, rule in RULES.items() if rule.access is Access.DEPLOYER]
    seen = set()
    while pending:
        cls = pending.pop()
        if cls in seen:
            continue
        seen.add(cls)
        fields = attrs.fields(attrs.resolve_types(cls))
        assert REQUESTS.verdicts.get(cls, {"missing class": None}).keys() == {field.name for field in fields}, cls
        for field in fields:
            inner = list_classes(field.type)
            pending += inner
            # A free field would hide the verdicts of the objects in it. These are checked elsewhere.
            if inner and field.name not in ("spec", "confinement") and cls is not ProcessSpec:
                assert REQUESTS.verdicts[cls][field.name].kind is not VerdictKind.FREE, (cls, field.name)
    assert seen == REQUESTS.verdicts.keys()


def test_field_without_a_verdict_needs_host_privileges():
    @frozen
    class Newer:
        feature: bool = False

    assert [one.privilege for one in SPECS.find_requirements(Newer(True), Surroundings())] == [Privilege.PRIVILEGED]
    assert not [*SPECS.find_requirements(Newer(), Surroundings())]


def build(runtime=PLAIN, *, task=None, **fields):
    return ServiceSpec("shop_web", TaskSpec(runtime, **(task or {})), **fields)


def container(**fields):
    return build(evolve(PLAIN, **fields))


def isolation(**fields):
    return container(isolation=Isolation(**fields))


def volume(options, driver="", **changes):
    return container(mounts=(Mount("/x", "shop_v", driver=driver, driver_options=options | changes),))


def autoscale(url):
    return build(autoscale=Autoscale(1, 2, (ScaleMetric(Measure.URL, 1.0, url),)))


def list_privileges(spec):
    return {one.privilege for one in SPECS.find_requirements(spec, Surroundings(spec))} - {None}


@pytest.mark.parametrize(
    "spec",
    [
        container(cap_add=("NET_BIND_SERVICE", "cap_chown"), security_opt=("no-new-privileges:true",)),
        container(ulimits=("memlock=-1", "nofile=65536"), sysctls={"net.core.somaxconn": "1024"}, oom_score_adj=500),
        container(mounts=(Mount("/a", "shop_a"), Mount("/b", type=MountType.TMPFS, options=("exec", "uid=5")))),
        isolation(runtime="runsc", ipc="private", cgroupns="private", network_of="none"),
        volume(CIFS),
        volume(with_login(CIFS, "username=me\npassword=a,sec=krb5 b\ndomain=W")),
        volume(TMPFS),
        volume({"size": "10G"}),
        build(task={"log_driver": LogDriver("json-file", {"max-size": "10m"})}),
        build(ports=(Port(80, 80), Port(443, 443), Port(22, 2222), Port(22))),
        autoscale("http://localhost/load"),
    ],
)
def test_ordinary_settings_need_no_privilege(spec):
    assert list_privileges(spec) == set()


NEEDS = {
    Privilege.PROCESSES: [build(ProcessSpec(("true",))), build(ProcessSpec(())), build(GenericSpec(""))],
    Privilege.PRIVILEGED: [
        isolation(privileged=True),
        isolation(runtime="runc"),
        container(cap_add=("SYS_ADMIN",)),
        container(cap_add=("ALL",)),
        container(security_opt=("seccomp=unconfined",)),
        container(security_opt=("no-new-privileges=false",)),
    ],
    Privilege.HOST_NAMESPACES: [
        *(isolation(**{name: "host"}) for name in ("ipc", "userns", "cgroupns", "uts")),
        isolation(ipc="container:db"),
        isolation(network_of="container:db"),
        isolation(network_of="host"),
        container(pid=PidMode.HOST),
        container(network=NetworkMode.HOST),
    ],
    Privilege.DEVICES: [container(devices=("/dev/sda:/dev/sda:rwm",))],
    Privilege.GPUS: [
        isolation(gpus="all"),
        isolation(runtime="nvidia"),
        build(task={"resources": ResourceRequirements(reservations=Resources(generic=(GenericResource("GPU", 1),)))}),
    ],
    Privilege.BINDS: [
        container(mounts=(Mount("/x", "/etc", MountType.BIND),)),
        container(mounts=(Mount("/x", type=MountType.TMPFS, options=("size=1,bind",)),)),
        container(mounts=(Mount("/x", driver_options={"type": "none", "o": "bind", "device": "/"}),)),
        volume({"type": "ext4", "device": "/dev/sda"}, "local"),
        volume({"type": "overlay", "device": "overlay", "o": "lowerdir=/etc:/root"}),
        volume({"type": "proc", "device": "proc"}),
        volume({"mountpoint": "/srv"}, "local-persist"),
        volume(NFS, o="rw,rbind", device="/"),
        volume(TMPFS, o='{{"bind"}}', device="/srv"),
        volume(TMPFS, o='{{"bind"}}'),
        volume(TMPFS, device="/srv"),
        volume(TMPFS, type='{{"tmpfs"}}'),
        volume(CIFS, device="/srv/marker"),
        volume(CIFS, device="//srv/marker", o="username=x,password=y,,bind"),
        volume(CIFS, o="remount"),
    ],
    Privilege.STORAGE: [
        volume(NFS),
        volume({}, "any-plugin"),
        volume({"size": "10"}, "rexray/ebs"),
        volume({"type": "cifs", "device": "//nas/blog", "o": "guest"}),
        volume(CIFS, o="sec=krb5"),
        volume(CIFS, o="password=x,,,sec=krb5"),
        volume(CIFS, o="username=x,,multiuser"),
        volume(CIFS, o="addr=127.0.0.1"),
        volume(CIFS, device="//localhost/root"),
        volume(CIFS, device='//nas/{{index .Service.Labels "a"}}'),
    ],
    Privilege.LOG_DRIVERS: [
        build(task={"log_driver": LogDriver("syslog", {"syslog-address": "unix:///run/x"})}),
        build(task={"log_driver": LogDriver("", {"syslog-address": "unix:///run/x"})}),
    ],
    Privilege.KERNEL_SETTINGS: [
        container(oom_score_adj=-1000),
        container(ulimits=("rtprio=99",)),
        container(cap_add=("net_raw",)),
        container(sysctls={"net.ipv4.conf.all.route_localnet": "1"}),
    ],
    Privilege.PORTS: [build(ports=(Port(80, number),)) for number in (22, 53, 4242, 4243, 4789)],
    Privilege.NODE_NETWORK: [autoscale("http://queue.example/length"), autoscale("http://[")],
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
def test_node_refuses_by_the_same_table(privilege, kind):
    for spec in NEEDS[privilege]:
        assert (find_privileges(spec), powers_of(spec)) == ({privilege}, {kind})


@pytest.mark.parametrize(
    "content",
    ["username=x,bind", "bind=1", "username=x\no=bind", "password=Sesame,bind", "domain=a,sec=krb5", "addr=::1"],
)
def test_login_of_a_share_cannot_add_mount_options(content):
    with pytest.raises(ValueError, match="line") as caught:
        with_login(CIFS, content)
    assert "Sesame" not in str(caught.value)
