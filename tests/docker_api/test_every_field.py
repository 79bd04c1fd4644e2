"""Tests that every field an Engine API client can send is used, rejected, or listed here with the reason it is ignored.

The tables list the fields of the requests that change a cluster, as of API version 1.50. Each field has a non-default
value.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from copy import deepcopy
from functools import reduce
from typing import Any

import pytest

from swarm.docker_api.cluster import CLUSTER_SETTINGS_SECTION as CLUSTER_FIELDS
from swarm.docker_api.cluster import parse_cluster_settings, parse_root_ca
from swarm.docker_api.fields.service import BLANK_SERVICE_SPEC, parse_service_spec, render_service_spec
from swarm.docker_api.files import parse_file_spec
from swarm.docker_api.init_join import parse_init_request, parse_join_request
from swarm.docker_api.json_field import JsonField
from swarm.docker_api.network_json import parse_network_spec
from swarm.docker_api.node_json import parse_node_spec
from swarm.model.specs import ClusterSettings, ContainerSpec, Mount, NodeSpec, RaftSettings, ServiceSpec, TaskSpec
from swarm.model.states import MountType
from swarm.runtime.errors import SwarmError
from tests.docker_api.fields.test_service import NAMES

SETTINGS = """
Name "prod"
Labels {"a": "b"}
Orchestration.TaskHistoryRetentionLimit 2
Raft.SnapshotInterval 5000
Raft.KeepOldSnapshots 2
Raft.LogEntriesForSlowFollowers 9
Raft.ElectionTick 20
Raft.HeartbeatTick 2
Dispatcher.HeartbeatPeriod 9000000000
CAConfig.NodeCertExpiry 7200000000000
CAConfig.SigningCACert "other"
CAConfig.SigningCAKey "key"
CAConfig.ForceRotate 3
CAConfig.ExternalCAs [{"URL": "https://ca.example/sign"}]
CAConfig.ExternalCAs.0.Protocol "acme"
CAConfig.ExternalCAs.0.URL "https://ca.example/sign"
CAConfig.ExternalCAs.0.Options {"a": "b"}
CAConfig.ExternalCAs.0.CACert "other"
EncryptionConfig.AutoLockManagers true
TaskDefaults.LogDriver.Name "syslog"
TaskDefaults.LogDriver.Options {"a": "b"}
"""
CREATED = """
Name "other"
Labels {"a": "b"}
Data "Yg=="
Templating.Name "golang"
Templating.Options {"a": "b"}
"""
CONTAINER = """
Image "nginx"
Labels {"a": "b"}
Command ["sh"]
Args ["-c"]
Hostname "h"
Env ["A=1"]
Dir "/srv"
User "1000"
Groups ["10"]
Privileges.CredentialSpec.Config "c"
Privileges.CredentialSpec.File "f"
Privileges.CredentialSpec.Registry "r"
Privileges.SELinuxContext.Disable true
Privileges.SELinuxContext.User "u"
Privileges.SELinuxContext.Role "r"
Privileges.SELinuxContext.Type "t"
Privileges.SELinuxContext.Level "l"
Privileges.Seccomp.Mode "unconfined"
Privileges.Seccomp.Profile "e30="
Privileges.AppArmor.Mode "disabled"
Privileges.NoNewPrivileges true
TTY true
OpenStdin true
ReadOnly true
Mounts.0.Type "tmpfs"
Mounts.0.Source "other"
Mounts.0.Target "/other"
Mounts.0.ReadOnly true
Mounts.0.Consistency "cached"
Mounts.0.VolumeOptions.NoCopy true
Mounts.0.VolumeOptions.Labels {"a": "b"}
Mounts.0.VolumeOptions.DriverConfig.Name "nfs"
Mounts.0.VolumeOptions.DriverConfig.Options {"a": "b"}
Mounts.0.VolumeOptions.Subpath "a"
Mounts.0.ImageOptions.Subpath "a"
Mounts.0.ClusterOptions {"a": "b"}
Mounts.1.BindOptions.Propagation "shared"
Mounts.1.BindOptions.NonRecursive true
Mounts.1.BindOptions.CreateMountpoint true
Mounts.1.BindOptions.ReadOnlyNonRecursive true
Mounts.1.BindOptions.ReadOnlyForceRecursive true
Mounts.2.TmpfsOptions.SizeBytes 4096
Mounts.2.TmpfsOptions.Mode 448
Mounts.2.TmpfsOptions.Options [["noexec"]]
StopSignal "SIGINT"
StopGracePeriod 3000000000
Healthcheck.Test ["CMD", "false"]
Healthcheck.Interval 3000000000
Healthcheck.Timeout 3000000000
Healthcheck.Retries 7
Healthcheck.StartPeriod 3000000000
Healthcheck.StartInterval 3000000000
Hosts ["10.0.0.1 db"]
DNSConfig.Nameservers ["10.0.0.1"]
DNSConfig.Search ["example.org"]
DNSConfig.Options ["ndots:1"]
Secrets.0.File.Name "other"
Secrets.0.File.UID "1"
Secrets.0.File.GID "1"
Secrets.0.File.Mode 256
Secrets.0.SecretID "other"
OomScoreAdj 100
Configs.0.File.Name "other"
Configs.0.File.UID "1"
Configs.0.File.GID "1"
Configs.0.File.Mode 256
Configs.0.Runtime {"a": "b"}
Configs.0.ConfigID "other"
Isolation "hyperv"
Init true
Sysctls {"net.core.somaxconn": "9"}
CapabilityAdd ["CAP_NET_ADMIN"]
CapabilityDrop ["CAP_CHOWN"]
Ulimits [{"Name": "nofile", "Soft": 1, "Hard": 2}]
"""
SERVICE = """
Name "other"
Labels {"a": "b"}
TaskTemplate.PluginSpec.Name "p"
TaskTemplate.PluginSpec.Remote "p"
TaskTemplate.PluginSpec.Disabled true
TaskTemplate.PluginSpec.PluginPrivilege [{"Name": "p"}]
TaskTemplate.NetworkAttachmentSpec.ContainerID "c"
TaskTemplate.Resources.Limits.NanoCPUs 1000000000
TaskTemplate.Resources.Limits.MemoryBytes 67108864
TaskTemplate.Resources.Limits.Pids 9
TaskTemplate.Resources.Reservations.NanoCPUs 1000000000
TaskTemplate.Resources.Reservations.MemoryBytes 67108864
TaskTemplate.Resources.Reservations.GenericResources [{"DiscreteResourceSpec": {"Kind": "gpu", "Value": 1}}]
TaskTemplate.Resources.Reservations.GenericResources [{"NamedResourceSpec": {"Kind": "gpu", "Value": "a"}}]
TaskTemplate.RestartPolicy.Condition "none"
TaskTemplate.RestartPolicy.Delay 3000000000
TaskTemplate.RestartPolicy.MaxAttempts 3
TaskTemplate.RestartPolicy.Window 3000000000
TaskTemplate.Placement.Constraints ["node.role==manager"]
TaskTemplate.Placement.Preferences [{"Spread": {"SpreadDescriptor": "node.labels.zone"}}]
TaskTemplate.Placement.MaxReplicas 2
TaskTemplate.Placement.Platforms [{"Architecture": "arm64"}]
TaskTemplate.Placement.Platforms [{"OS": "windows"}]
TaskTemplate.ForceUpdate 1
TaskTemplate.Runtime "plugin"
TaskTemplate.Networks.0.Target "other"
TaskTemplate.Networks.0.Aliases ["db"]
TaskTemplate.Networks.0.DriverOpts {"a": "b"}
TaskTemplate.LogDriver.Name "syslog"
TaskTemplate.LogDriver.Options {"a": "b"}
Mode.Replicated.Replicas 3
Mode.Global {}
Mode.ReplicatedJob.MaxConcurrent 2
Mode.ReplicatedJob.TotalCompletions 2
Mode.GlobalJob {}
UpdateConfig.Parallelism 2
UpdateConfig.Delay 3000000000
UpdateConfig.FailureAction "continue"
UpdateConfig.Monitor 3000000000
UpdateConfig.MaxFailureRatio 0.5
UpdateConfig.Order "start-first"
RollbackConfig.Parallelism 2
RollbackConfig.Delay 3000000000
RollbackConfig.FailureAction "continue"
RollbackConfig.Monitor 3000000000
RollbackConfig.MaxFailureRatio 0.5
RollbackConfig.Order "start-first"
Networks [{"Target": "other"}]
EndpointSpec.Mode "dnsrr"
EndpointSpec.Ports.0.Name "web"
EndpointSpec.Ports.0.Protocol "udp"
EndpointSpec.Ports.0.TargetPort 81
EndpointSpec.Ports.0.PublishedPort 81
EndpointSpec.Ports.0.PublishMode "host"
"""
TYPICAL = {
    "Name": "web",
    "TaskTemplate": {
        "ContainerSpec": {
            "Image": "busybox",
            "Mounts": [
                {"Type": "volume", "Source": "v", "Target": "/v"},
                {"Type": "bind", "Source": "/b", "Target": "/b"},
                {"Type": "tmpfs", "Target": "/t"},
            ],
            "Healthcheck": {"Test": ["CMD", "true"]},
            "Secrets": [{"SecretID": "s", "SecretName": "s", "File": {"Name": "s"}}],
            "Configs": [{"ConfigID": "c", "ConfigName": "c", "File": {"Name": "c"}}],
        },
        "Networks": [{"Target": "back"}],
    },
    "UpdateConfig": {"Parallelism": 1},
    "RollbackConfig": {"Parallelism": 1},
    "EndpointSpec": {"Ports": [{"TargetPort": 80, "PublishedPort": 80}]},
}
OUTSIDE_CA = {"CAConfig": {"SigningCACert": "root", "ExternalCAs": [{"URL": "https://ca.example"}]}}


def parse_swarm_update(body: Any) -> object:
    """Parse a request body as `POST /swarm/update` does."""
    return parse_cluster_settings(JsonField(body), ClusterSettings()), parse_root_ca(JsonField(body))


def parse_field_table(table: str, below: str = "") -> list[tuple[str, Any]]:
    """Return the path and JSON value on each line of `table`. `below` is prepended to each path."""
    lines = [line.partition(" ") for line in table.strip().splitlines()]
    return [(below + path, json.loads(value)) for path, _, value in lines]


def interfaces(name: str) -> str:
    return {"eth1": "10.0.0.8"}.get(name, "")


REQUESTS: dict[str, tuple[Callable[[Any], object], dict[str, Any], list[tuple[str, Any]]]] = {
    "/swarm/init": (
        lambda body: parse_init_request(body, interfaces),
        {"Spec": OUTSIDE_CA},
        [
            *parse_field_table(
                """
ListenAddr "0.0.0.0:4000"
AdvertiseAddr "eth1"
DataPathAddr "eth1"
DataPathPort 7789
DefaultAddrPool ["10.20.0.0/16"]
SubnetSize 26
ForceNewCluster true
AutoLockManagers true
Availability "drain"
"""
            ),
            *parse_field_table(SETTINGS, "Spec."),
        ],
    ),
    "/swarm/join": (
        lambda body: parse_join_request(body, interfaces),
        {"RemoteAddrs": ["10.0.0.1:2377"], "JoinToken": "t"},
        parse_field_table(
            """
ListenAddr "0.0.0.0:4000"
AdvertiseAddr "eth1"
DataPathAddr "eth1"
RemoteAddrs ["10.0.0.1:2377", "10.0.0.2:2377"]
JoinToken "other"
Availability "drain"
"""
        ),
    ),
    "/swarm/update": (parse_swarm_update, OUTSIDE_CA, parse_field_table(SETTINGS)),
    "/nodes/{id}/update": (
        lambda body: parse_node_spec(body, NodeSpec()),
        {"Role": "worker", "Availability": "active"},
        parse_field_table('Name "n"\nLabels {"a": "b"}\nRole "manager"\nAvailability "drain"\nMembership "pending"'),
    ),
    "/secrets/create": (
        parse_file_spec,
        {"Name": "s", "Data": "YQ=="},
        [*parse_field_table(CREATED), *parse_field_table('Driver.Name "d"\nDriver.Options {"a": "b"}')],
    ),
    "/configs/create": (parse_file_spec, {"Name": "c", "Data": "YQ=="}, parse_field_table(CREATED)),
    "/networks/create": (
        parse_network_spec,
        {"Name": "n", "Driver": "overlay", "IPAM": {"Config": [{"Subnet": "10.9.0.0/16"}]}},
        parse_field_table(
            """
Name "other"
Driver "bridge"
Scope "local"
Internal true
Attachable true
Ingress true
ConfigOnly true
ConfigFrom.Network "x"
IPAM.Driver "other"
IPAM.Options {"a": "b"}
IPAM.Config.0.Subnet "10.8.0.0/16"
IPAM.Config.0.IPRange "10.9.1.0/24"
IPAM.Config.0.Gateway "10.9.0.1"
IPAM.Config.0.AuxiliaryAddresses {"a": "10.9.0.2"}
EnableIPv4 false
EnableIPv6 true
Options {"com.docker.network.driver.mtu": "1400"}
Labels {"a": "b"}
"""
        ),
    ),
    "/services/create": (
        lambda body: parse_service_spec(body, BLANK_SERVICE_SPEC, NAMES),
        TYPICAL,
        [*parse_field_table(SERVICE), *parse_field_table(CONTAINER, "TaskTemplate.ContainerSpec.")],
    ),
}
"""For each endpoint: its parser, a valid request body, and the fields to test."""

ASK_FOR_NOTHING = {
    ("/nodes/{id}/update", "Name"): "a Docker Swarm, too, finds and shows a node by its host name",
    ("/networks/create", "IPAM.Config.0.Gateway"): "each node has a gateway of its own, and the answer says so",
    ("/secrets/create", "Driver.Options"): "a driver does not get them from Docker Swarm either",
    ("/swarm/init", "ForceNewCluster"): "there is no old one on a machine without a cluster",
    ("/services/create", "TaskTemplate.ContainerSpec.Mounts.0.Consistency"): "only Docker Desktop for Mac knew it",
}


def cases() -> Iterator[tuple[str, str, Any]]:
    for request, (_, _, values) in REQUESTS.items():
        for path, value in values:
            yield request, path, value


def put(body: Any, path: str, value: Any) -> Any:
    """Return a copy of `body` with the field at `path` set to `value`."""
    changed = at = deepcopy(body)
    *above, last = path.split(".")
    for key in above:
        at = at[int(key)] if isinstance(at, list) else at.setdefault(key, {})
    at[last] = value
    return changed


@pytest.mark.parametrize(("request_path", "path", "value"), [*cases()])
def test_each_field_is_used_or_rejected(request_path: str, path: str, value: Any) -> None:
    read, body, _ = REQUESTS[request_path]
    before = read(body)
    try:
        is_used = read(put(body, path, value)) != before
    except SwarmError as refused:
        assert path.rpartition(".")[2] in refused.text or path.split(".")[-2] in refused.text, refused.text
        is_used = True
    assert is_used is ((request_path, path) not in ASK_FOR_NOTHING)


def make_nested_value(depth: int, wrap: Callable[[Any], Any]) -> Any:
    return reduce(lambda inner, _: wrap(inner), range(depth), 1)


ENORMOUS = {
    "objects": make_nested_value(5_000, lambda inner: {"a": inner}),
    "lists": make_nested_value(5_000, lambda inner: [inner]),
    "number": 10**400,
    "key": {"a" * 5_000: 1},
}


@pytest.mark.parametrize("what", ENORMOUS)
def test_enormous_value_in_any_field_yields_a_short_error(what: str) -> None:
    for request, path in {case[:2] for case in cases()} | {(request, "Unknown") for request in REQUESTS}:
        read, body, _ = REQUESTS[request]
        try:
            read(put(body, path, ENORMOUS[what]))
        except SwarmError as refused:
            assert len(refused.text) < 500, (request, path)


@pytest.mark.parametrize(
    ("request_path", "path", "value"),
    [
        ("/services/create", "TaskTemplate.ForceUpdate", -1),
        ("/services/create", "TaskTemplate.ContainerSpec.Mounts.2.TmpfsOptions.Mode", 1 << 32),
        ("/swarm/update", "Raft.KeepOldSnapshots", -1),
        ("/swarm/update", "CAConfig.ForceRotate", -1),
    ],
)
def test_number_that_overflows_the_docker_clients_type_is_rejected(request_path: str, path: str, value: int) -> None:
    """The Docker client discards a whole response if one number in it does not fit its type."""
    read, body, _ = REQUESTS[request_path]
    with pytest.raises(SwarmError, match=f"{path.rpartition('.')[2]}: {value} is not between 0 and"):
        read(put(body, path, value))


def test_out_of_range_number_stored_by_an_earlier_version_is_clamped() -> None:
    container = ContainerSpec("busybox", mounts=(Mount("/t", type=MountType.TMPFS, tmpfs_mode=1 << 40),))
    spec = ServiceSpec("web", TaskSpec(container, force_update=-1))
    shown = render_service_spec(spec, NAMES)
    assert shown["TaskTemplate"]["ForceUpdate"] == 0
    assert shown["TaskTemplate"]["ContainerSpec"]["Mounts"][0]["TmpfsOptions"]["Mode"] == (1 << 32) - 1
    assert parse_service_spec(shown, spec, NAMES) == spec

    settings = ClusterSettings(raft=RaftSettings(old_snapshots=-1), root_changes=-1)
    sent = CLUSTER_FIELDS.show_fields(settings, NAMES)
    assert (sent["Raft"]["KeepOldSnapshots"], sent["CAConfig"].get("ForceRotate", 0)) == (0, 0)
    assert parse_cluster_settings(JsonField(sent), settings) == settings
