"""Lists every Compose key and its support level. `docs/reference/compose.md` prints this matrix.

Every key that the parser reads must be listed here as supported, and an unlisted key is an error, so nothing is dropped
silently. Keys that start with `x-` are user extensions, although a service or label may also have such a name.
"""

from __future__ import annotations

from enum import StrEnum

from swarm.classes import frozen
from swarm.model.plain_fields import PLAIN_FIELDS


class SupportLevel(StrEnum):
    """The level of support for a Compose key."""

    WORKS = "works"
    DIFFERS = "differs"
    """The key is supported, with the difference described in its `text`."""
    IGNORED = "ignored"
    """The key has no effect and causes a warning, because it does not apply to a cluster."""
    REFUSED = "refused"
    """The key is rejected and nothing is deployed, because ignoring the key would change the behavior of the service."""


@frozen
class ComposeKey:
    """The support level of a Compose key (`fate`), with an explanatory note."""

    fate: SupportLevel
    text: str = ""
    usual: str = ""
    """The value of an unsupported key that describes what the cluster does anyway. It is accepted without a warning."""
    is_swarm_without: bool = False
    """True if `swarm` rejects the key but `docker stack deploy` ignores it. Services on Docker Swarm therefore already
    run without the setting.
    """

    @property
    def workaround(self) -> str:
        """The advice shown to the user when the key is rejected."""
        return f"{self.text}; {SWARM_IGNORES_NOTE}" if self.is_swarm_without else self.text


SWARM_IGNORES_NOTE = "Docker Swarm ignores this key, so you can remove it"
ComposeKeyTable = dict[str, ComposeKey]


def _mark_supported(names: str, **notes: str) -> ComposeKeyTable:
    return {name: ComposeKey(SupportLevel.WORKS, notes.get(name, "")) for name in [*names.split(), *notes]}


def _mark_keys(level: SupportLevel, **texts: str) -> ComposeKeyTable:
    return {name: ComposeKey(level, text) for name, text in texts.items()}


def _mark_rejected(
    names: str, note: str, accepted_value: str = "", is_ignored_by_docker_swarm: bool = False
) -> ComposeKeyTable:
    return {
        name: ComposeKey(SupportLevel.REFUSED, note, accepted_value, is_ignored_by_docker_swarm)
        for name in names.split()
    }


_ADDRESSES_NOTE = "nodes assign the addresses of their tasks"
_UNAVAILABLE_NOTE = "this setting is not available in the cluster"
_CLUSTER_NAME_NOTE = "the name in the cluster; by default the key, prefixed with the stack's name"
_REPLICATION_NOTE = (
    "other nodes [keep a copy](../volumes.md#keep-a-copy); if this key is omitted, the current settings are kept"
)
_BACKUP_NOTE = "the volume is [backed up](#backups)"
_CLUSTER_SPEC_NOTE = (
    "the volume is created by its [driver](storage.md#csi-volumes); the syntax is that of `docker stack deploy`"
)
_WRITERS_NOTE = (
    "`one` or `many`: how many servers may write at a time; by default one for a database, and otherwise many"
)
_VOLUME_AFFINITY_NOTE = (
    "`any`: tasks may start on any node, with an empty volume; otherwise they stay on the node that has their data"
)
SELINUX_HINT = "where SELinux is enforced, label the directory on the nodes: chcon -Rt container_file_t DIRECTORY"

SECTIONS: dict[str, ComposeKeyTable] = {
    "": {
        **_mark_supported(
            "services networks volumes secrets configs",
            include="a path, or `path`, `project_directory` and `env_file`; local files only",
            **{"x-paths": "settings for [relative paths](#relative-paths): `./PATH: TYPE`, or `./PATH` with a mapping"},
        ),
        **_mark_keys(SupportLevel.DIFFERS, version="the file is parsed the same way for every Compose version"),
        **_mark_keys(SupportLevel.IGNORED, name="the stack name is given on the command line"),
        **_mark_rejected("models", "the cluster runs containers only"),
    },
    "services.NAME": {
        **_mark_supported(
            "image command entrypoint environment labels sysctls ulimits stop_grace_period healthcheck logging deploy"
            " volumes tmpfs secrets configs networks ports",
            security_opt="`no-new-privileges`, `apparmor`, `seccomp` (a file is read on the machine where you run the "
            "command), `label`",
            env_file="the file is read on the machine where you run the command",
            label_file="the file is read on the machine where you run the command",
            extra_hosts="`NAME:IP` or `NAME=IP`; a name may have several addresses",
            platform="the platform on which the service's tasks may run; a variant as in `linux/arm64/v8` is ignored",
            profiles="activated by `COMPOSE_PROFILES`, or by naming the service; otherwise the service is not created or changed",
            cpus="as `deploy.resources.limits.cpus`",
            mem_limit="as `deploy.resources.limits.memory`",
            mem_reservation="as `deploy.resources.reservations.memory`",
            memswap_limit="memory and swap together; with only a memory limit, the same amount of swap is allowed; "
            "`-1` for unlimited swap",
            pids_limit="as `deploy.resources.limits.pids`",
            scale="as `deploy.replicas`",
            restart="applies unless there is a `deploy.restart_policy`",
            extends="a service in the same file, or in another local file with `service` and `file`",
            shm_size="a tmpfs at `/dev/shm`",
            pid="`host`",
            devices="paths or CDI names; tasks run on nodes that have the device",
            **{field.compose.name: field.compose.note for field in PLAIN_FIELDS if field.compose},
            gpus="`all`, the number of [GPUs](../services.md#use-gpus) that each task reserves, or a list of "
            "device requests",
            depends_on="the cluster [starts services in order](#start-order), also after a failure",
            **{
                "x-routes": "the [hosts](#routes) under which the service is served over HTTPS",
                "x-autoscale": "the service [scales automatically](../services.md#scale-automatically)",
                "x-members": "the replicas [keep each other's data](members.md)",
                "x-time-limit": "a duration: a job's run that takes longer is stopped and fails",
                "x-at-most-one": "a task [never overlaps with its replacement](faults.md#at-most-one-instance)",
            },
        ),
        **_mark_keys(
            SupportLevel.DIFFERS,
            build="`swarm stack deploy --build` builds first, and the [nodes distribute the images](#images); "
            "build secrets stay local; "
            "without `image` the name is `STACK-SERVICE`, as in Docker Compose",
            **dict.fromkeys(("cpu_quota", "cpu_period"), "the quota divided by the period is used as `cpus`"),
            container_name="a DNS name on the service's networks; each container is still named after its task",
            volumes_from="copies the [named volumes and bind mounts](#volumes-of-another-service) of a service in the file",
            links="the service starts after the linked services, but does not restart with them; an alias is ignored; "
            "both cause a warning",
            network_mode="`host`, `none`, or `bridge` for the network of the task's engine; with `service:NAME`, tasks "
            "in the same slot run on the same node and share NAME's network namespace, ports and hostname; "
            "`container:NAME` is a service's `container_name`, or a container on the node; any other name is a "
            "network, external unless the file declares it",
        ),
        **_mark_keys(
            SupportLevel.IGNORED,
            expose="services on the same network reach all of each other's ports",
            domainname="put the fully qualified name in `hostname`",
            device_cgroup_rules="tasks may use only what `devices` lists, unless they are `privileged`",
            cpu_shares="tasks compete for CPU time with equal weights; use `deploy.resources` to reserve or limit it",
            mem_swappiness="as in Docker with cgroup v2; use `memswap_limit` to limit swap",
            pull_refresh_after="each deploy looks up the tags of images",
            develop="this key applies only to local development",
        ),
        "attach": ComposeKey(
            SupportLevel.IGNORED,
            "a stack runs in the background; run `swarm svc logs` to see a service's output",
            "false",
        ),
        "oom_kill_disable": ComposeKey(
            SupportLevel.IGNORED, "as in Docker with cgroup v2; use `oom_score_adj` to protect a task", "false"
        ),
        "pull_policy": ComposeKey(
            SupportLevel.IGNORED,
            "`always` applies; see `--resolve-image` and `--build`",
            "always",
        ),
        **_mark_rejected(
            "external_links", "connect both services to an external network", is_ignored_by_docker_swarm=True
        ),
        **_mark_rejected("cpu_count cpu_percent", "use deploy.resources.limits.cpus"),
        **_mark_rejected("provider use_api_socket models", "the cluster runs containers only"),
        **_mark_rejected(
            "pre_start", "make each step a service, and wait for it with `condition: service_completed_successfully`"
        ),
        **_mark_rejected("post_start pre_stop", "run these commands in the image's entrypoint instead"),
        **_mark_rejected(
            "annotations blkio_config cpu_rt_period cpu_rt_runtime credential_spec storage_opt",
            _UNAVAILABLE_NOTE,
        ),
        **_mark_rejected("isolation", "Linux supports only `default`", accepted_value="default"),
        **_mark_rejected("cgroup_parent cgroupns_mode mac_address", _UNAVAILABLE_NOTE, is_ignored_by_docker_swarm=True),
    },
    "services.NAME.x-routes[]": _mark_supported(
        "host path port protocol share auth allow redirect tls auth_scope allow_scope strip_prefix timeout compress"
    ),
    "services.NAME.x-autoscale": _mark_supported("", replicas="`2..10`", metrics="same syntax as `--autoscale-on`"),
    "services.NAME.x-members": _mark_supported("ready verify"),
    "services.NAME.depends_on.SERVICE": _mark_supported(
        "required",
        condition="`service_started`, `service_healthy` or `service_completed_successfully`",
        restart="this service restarts after each update of the dependency, using its own `update_config`",
    ),
    "services.NAME.x-schedule": _mark_supported(
        "overlap deadline paused", times="[when it runs](#schedules)", time_zone="`UTC` by default"
    ),
    "services.NAME.deploy": _mark_supported(
        "replicas labels placement resources restart_policy update_config rollback_config",
        mode="`replicated`, `global`, `replicated-job`, `global-job`",
        endpoint_mode="`vip` (the default) or `dnsrr`; only `svc update --endpoint-mode vip` returns a service to `vip`",
    ),
    "services.NAME.deploy.placement": _mark_supported("constraints preferences max_replicas_per_node"),
    "services.NAME.deploy.placement.preferences[]": _mark_supported(
        "", spread="a label to spread tasks over; tasks are always spread over `node.id`"
    ),
    "services.NAME.deploy.resources": _mark_supported("limits reservations"),
    "services.NAME.deploy.resources.limits": _mark_supported("cpus memory pids"),
    "services.NAME.deploy.resources.reservations": _mark_supported(
        "cpus memory generic_resources", devices="[GPUs](../services.md#use-gpus) and CDI devices"
    ),
    "services.NAME.deploy.resources.reservations.devices[]": {
        **_mark_supported(
            "count device_ids",
            driver="`nvidia`, `amd`, `intel`, `other` or `cdi`",
            capabilities="`gpu`, and NVIDIA's, such as `compute` and `video`",
        ),
        **_mark_rejected("options", _UNAVAILABLE_NOTE),
    },
    "services.NAME.deploy.resources.reservations.generic_resources[]": _mark_supported("discrete_resource_spec"),
    "services.NAME.deploy.resources.reservations.generic_resources[].discrete_resource_spec": _mark_supported(
        "kind value"
    ),
    "services.NAME.deploy.restart_policy": _mark_supported("condition delay max_attempts window"),
    "services.NAME.deploy.update_config": _mark_supported(
        "parallelism delay failure_action monitor max_failure_ratio order"
    ),
    "services.NAME.deploy.rollback_config": _mark_supported(
        "parallelism delay failure_action monitor max_failure_ratio order"
    ),
    "services.NAME.healthcheck": _mark_supported("test interval timeout retries start_period start_interval disable"),
    "services.NAME.logging": _mark_supported("driver options"),
    "services.NAME.ulimits.LIMIT": _mark_supported("soft hard"),
    "services.NAME.devices[]": _mark_supported("source target permissions"),
    "services.NAME.env_file[]": _mark_supported(
        "path required", format="`raw`: values are taken literally, with quotes and dollar signs"
    ),
    "services.NAME.ports[]": {
        **_mark_supported(
            "target published protocol mode name",
            host_ip="the address must exist on each node that may run a task, such as `127.0.0.1`",
        ),
        **_mark_keys(SupportLevel.IGNORED, app_protocol="the cluster does not inspect connections"),
    },
    "services.NAME.volumes[]": {
        **_mark_supported("type source target read_only bind volume tmpfs", **{"x-writers": _WRITERS_NOTE}),
        **_mark_keys(SupportLevel.IGNORED, consistency="this option has no effect on Linux"),
        **_mark_rejected("image", _UNAVAILABLE_NOTE),
        **_mark_rejected(
            "x-backup",
            "set it under the top-level `volumes` or `x-paths`; bind mounts are not backed up",
        ),
    },
    "services.NAME.volumes[].bind": {
        **_mark_supported(
            "propagation",
            recursive="`enabled` or `disabled`",
            create_host_path="without this option, tasks run only on nodes that have the path",
        ),
        **_mark_keys(SupportLevel.IGNORED, selinux=SELINUX_HINT),
    },
    "services.NAME.volumes[].volume": _mark_supported(
        "nocopy labels", subpath="for a local volume, requires Docker Engine 26 or newer on the nodes"
    ),
    "services.NAME.volumes[].tmpfs": _mark_supported("size mode"),
    "services.NAME.networks.NETWORK": {
        **_mark_supported("aliases"),
        **dict.fromkeys(
            ("ipv4_address", "ipv6_address"),
            ComposeKey(SupportLevel.IGNORED, f"{_ADDRESSES_NOTE}; use the service's name"),
        ),
        **_mark_rejected("link_local_ips mac_address", _ADDRESSES_NOTE),
        **_mark_rejected("driver_opts gw_priority interface_name priority", _UNAVAILABLE_NOTE),
    },
    "services.NAME.secrets[]": _mark_supported("source target uid gid mode"),
    "services.NAME.configs[]": _mark_supported("source target uid gid mode"),
    "networks.NAME": {
        **_mark_supported(
            "external labels ipam internal attachable",
            name=_CLUSTER_NAME_NOTE,
            driver_opts="`com.docker.network.driver.mtu`; `encrypted`: tasks on the network run only on nodes with WireGuard; "
            "`com.docker.network.bridge.name` is ignored; other bridge options are accepted with their default values",
            enable_ipv6="containers have IPv6 addresses too",
        ),
        **_mark_keys(
            SupportLevel.DIFFERS,
            driver="`overlay`; `bridge` is accepted with a warning, and the network still spans all nodes",
        ),
        "enable_ipv4": ComposeKey(SupportLevel.IGNORED, "networks have IPv4 addresses", "true"),
    },
    "networks.NAME.ipam": {
        **_mark_supported("config"),
        "driver": ComposeKey(SupportLevel.IGNORED, "the cluster assigns addresses itself", "default"),
        **_mark_rejected("options", "the cluster assigns addresses itself"),
    },
    "networks.NAME.ipam.config[]": {
        **_mark_keys(
            SupportLevel.DIFFERS,
            subnet="an IPv4 subnet that is too small to divide among nodes is ignored with a warning",
        ),
        **dict.fromkeys(
            ("gateway", "ip_range", "aux_addresses"),
            ComposeKey(SupportLevel.IGNORED, "each node gets its own range of the subnet, with its own gateway"),
        ),
    },
    "volumes.NAME": _mark_supported(
        "external driver driver_opts labels",
        name=_CLUSTER_NAME_NOTE,
        **{
            "x-home": _VOLUME_AFFINITY_NOTE,
            "x-writers": _WRITERS_NOTE,
            "x-copies": _REPLICATION_NOTE,
            "x-backup": _BACKUP_NOTE,
            "x-cluster-spec": _CLUSTER_SPEC_NOTE,
        },
    ),
    "x-paths.PATH": _mark_supported(
        "",
        type="`volume`, `files` or `bind`",
        name="the name of the volume",
        path="the absolute path by which mounts refer to this path; `swarm stack config` sets it",
        **{"x-copies": _REPLICATION_NOTE, "x-backup": _BACKUP_NOTE},
    ),
    "volumes.NAME.x-copies": _mark_supported(
        "count",
        every="a duration; 5m by default",
        on_loss="`wait` or `copy`; `copy` requires `x-at-most-one: true` on the services that mount the volume",
        max_age="a duration: `on_loss: copy` never uses a copy older than this; 0 restores the default",
    ),
    "volumes.NAME.x-backup": _mark_supported(
        "",
        to="the name of a backup target; required",
        schedule="a cron expression, or `none` for backups only on request; `H 3 * * *` by default",
        keep="a [string or list](storage.md#schedules-and-retention) such as `5,7d,4w,6m`, which is the default, or `all`",
        verify="a cron expression for verifying the newest backup, or `none`, which is the default",
    ),
    "volumes.NAME.x-cluster-spec": _mark_supported(
        "group access_mode accessibility_requirements capacity_range secrets availability",
        handle="the driver's ID of an existing volume, as with `swarm volume create --handle`",
        owner="the `UID` or `UID:GID` that owns the new volume; by default, the user of its first container",
    ),
    "volumes.NAME.x-cluster-spec.access_mode": {
        **_mark_supported("scope sharing mount_volume"),
        **_mark_rejected("block_volume", "volumes are always mounted as a file system: use mount_volume"),
    },
    "volumes.NAME.x-cluster-spec.access_mode.mount_volume": _mark_supported("fs_type mount_flags"),
    "volumes.NAME.x-cluster-spec.accessibility_requirements": {
        **_mark_supported("requisite"),
        **_mark_keys(
            SupportLevel.IGNORED,
            preferred="the volume is created where its first task runs; use the service's placement to control the location",
        ),
    },
    "volumes.NAME.x-cluster-spec.accessibility_requirements.requisite[]": _mark_supported("segments"),
    "volumes.NAME.x-cluster-spec.capacity_range": _mark_supported("required_bytes limit_bytes"),
    "volumes.NAME.x-cluster-spec.secrets[]": _mark_supported("key secret"),
    "secrets.NAME": {
        **_mark_supported("external file environment labels template_driver driver", name=_CLUSTER_NAME_NOTE),
        **_mark_keys(
            SupportLevel.IGNORED,
            driver_opts="Docker does not pass these options to the driver; use the secret's labels instead",
        ),
    },
    "configs.NAME": _mark_supported(
        "external file environment content labels template_driver", name=_CLUSTER_NAME_NOTE
    ),
}
