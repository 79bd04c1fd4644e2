"""Lists the keys of Compose files and what becomes of each: the matrix that `docs/compose.md` prints.

A key that is read must be listed here as supported, and a key that is not listed is an error: nothing is dropped
silently. Keys that begin with `x-` are the user's own; a service or label may have such a name too.
"""

from __future__ import annotations

from enum import StrEnum

from attrs import frozen


class Fate(StrEnum):
    """What becomes of a key."""

    WORKS = "works"
    DIFFERS = "differs"
    """It works, with the difference that its text describes."""
    IGNORED = "ignored"
    """It gets a warning and has no effect: it asks for nothing that a cluster does."""
    REFUSED = "refused"
    """Nothing is deployed: without the key, the service would not be the one that was asked for."""


@frozen
class Key:
    """What becomes of a key, and why or how."""

    fate: Fate
    text: str = ""
    usual: str = ""
    """The value that asks for nothing, and so is taken."""
    is_swarm_without: bool = False
    """Refused, though `docker stack deploy` ignores it: a service that runs there does so without it."""

    @property
    def way_out(self) -> str:
        """What to do about a refused key."""
        return f"{self.text}; {DELETED}" if self.is_swarm_without else self.text


DELETED = "files for Docker Swarm work without it"
Section = dict[str, Key]


def _works(names: str, **notes: str) -> Section:
    return {name: Key(Fate.WORKS, notes.get(name, "")) for name in [*names.split(), *notes]}


def _all(fate: Fate, **texts: str) -> Section:
    return {name: Key(fate, text) for name, text in texts.items()}


def _refused(names: str, text: str, usual: str = "", is_swarm_without: bool = False) -> Section:
    return {name: Key(Fate.REFUSED, text, usual, is_swarm_without) for name in names.split()}


_ADDRESSES = "nodes assign the addresses of their tasks"
_NO_SUCH = "this setting is not available in the cluster"
_ONE_NAME = "the name in the cluster; by default the key, prefixed with the stack's name"
_COPIES = "other nodes [keep a copy](volumes.md#copies); without it, the volume keeps what `swarm volume update` says"
_CLUSTER = "the volume's [driver](volumes.md#drivers) makes it; the file `docker stack deploy` reads is the same"
_HOME = "`any`: tasks may start on any node, with an empty volume; others stay with their data"
SELINUX = "where SELinux is enforced, label the directory on the nodes: chcon -Rt container_file_t DIRECTORY"

SECTIONS: dict[str, Section] = {
    "": {
        **_works(
            "services networks volumes secrets configs",
            include="a path, or `path`, `project_directory` and `env_file`; files of this machine only",
        ),
        **_all(Fate.DIFFERS, version="every version is read the same way"),
        **_all(Fate.IGNORED, name="the command names the stack"),
        **_refused("models", "the cluster runs containers only"),
    },
    "services.NAME": {
        **_works(
            "image command entrypoint environment working_dir user group_add hostname labels read_only init tty stdin_open"
            " cap_add cap_drop sysctls ulimits stop_signal stop_grace_period healthcheck logging deploy volumes tmpfs secrets"
            " configs networks ports",
            security_opt="`no-new-privileges`, `apparmor`, `seccomp` (a file is read on the machine where you run the "
            "command), `label`",
            env_file="read on the machine where you run the command",
            extra_hosts="`NAME:IP` or `NAME=IP`",
            platform="where its tasks may run; a variant as in `linux/arm64/v8` is ignored",
            profiles="deployed only if `COMPOSE_PROFILES` names one of them; a service that already runs is not changed",
            cpus="as `deploy.resources.limits.cpus`",
            mem_limit="as `deploy.resources.limits.memory`",
            mem_reservation="as `deploy.resources.reservations.memory`",
            memswap_limit="memory and swap together; the memory limit alone allows as much swap again",
            pids_limit="as `deploy.resources.limits.pids`",
            scale="as `deploy.replicas`",
            restart="unless there is a `deploy.restart_policy`",
            extends="a service of the same file, or with `service` and `file` one of another local file",
            shm_size="a tmpfs at `/dev/shm`",
            dns="used for names that are not on the service's networks",
            dns_search="for names without a dot",
            dns_opt="",
            pid="`host`",
            devices="of each node that may run a task",
            oom_score_adj="",
            privileged="",
            ipc="`host`, `private`, `shareable` or `none`",
            uts="`host`",
            userns_mode="`host`",
            cgroup="`host` or `private`",
            runtime="a runtime of each engine that may run a task",
            gpus="`all`, or a number that each task reserves",
            depends_on="the cluster [starts services in order](#start-order), also after a failure",
            **{
                "x-autoscale": "the service [chooses its own number of tasks](scaling.md)",
                "x-at-most-one": "its program [never runs twice](at-most-one.md)",
            },
        ),
        **_all(
            Fate.DIFFERS,
            build="`swarm stack deploy --build` builds first, and the [nodes pass the images on](images.md); without `image` the "
            "name is `STACK-SERVICE`, as in Docker Compose",
            network_mode="`host`, `none`, or `bridge` for the network of the task's engine; with `service:NAME`, the tasks with "
            "the same slot are on one node, with one network; `container:NAME` is a service's `container_name`, or a container "
            "of the node",
        ),
        **_all(
            Fate.IGNORED,
            container_name="each task has its own name, and others find the service by its key",
            expose="services on the same network reach all of each other's ports",
            links="services on the same network find each other by name; for another name, set an alias there, and for "
            "an order `depends_on`",
            domainname="write the whole name as `hostname`",
            device_cgroup_rules="tasks may use only what `devices` lists, unless they are `privileged`",
            pull_policy="a node pulls images that it does not have",
            develop="it is for development machines",
            attach="a stack runs in the background; swarm svc logs shows its output",
        ),
        **_refused("external_links", "connect both services to an external network", is_swarm_without=True),
        **_refused("volumes_from", "list the volumes in this service"),
        **_refused("mem_swappiness", "use memswap_limit to limit swap"),
        **_refused("cpu_count cpu_percent cpu_period cpu_quota cpu_shares cpuset", "use deploy.resources.limits.cpus"),
        **_refused("label_file", "use labels"),
        **_refused("provider use_api_socket models", "the cluster runs containers only"),
        **_refused("post_start pre_stop", "let the image's program do it"),
        **_refused(
            "annotations blkio_config cpu_rt_period cpu_rt_runtime credential_spec oom_kill_disable storage_opt",
            _NO_SUCH,
        ),
        **_refused("isolation", "Linux has one kind: write `default`", usual="default"),
        **_refused("cgroup_parent cgroupns_mode mac_address", _NO_SUCH, is_swarm_without=True),
    },
    "services.NAME.x-autoscale": _works("", replicas="`2..10`", metrics="as `--autoscale-on` takes them"),
    "services.NAME.depends_on.SERVICE": _works(
        "required",
        condition="`service_started`, `service_healthy` or `service_completed_successfully`",
        restart="after each update of the other service, by this one's `update_config`",
    ),
    "services.NAME.x-schedule": _works(
        "overlap deadline paused", times="[when it runs](#schedules)", time_zone="`UTC` unless it is given"
    ),
    "services.NAME.deploy": _works(
        "replicas labels placement resources restart_policy update_config rollback_config",
        mode="`replicated`, `global`, `replicated-job`, `global-job`",
        endpoint_mode="`vip` for new services; [`svc update --endpoint-mode`](networks.md#names) changes others",
    ),
    "services.NAME.deploy.placement": _works("constraints preferences max_replicas_per_node"),
    "services.NAME.deploy.placement.preferences[]": _works(
        "", spread="a label; tasks are spread over `node.id` anyway"
    ),
    "services.NAME.deploy.resources": _works("limits reservations"),
    "services.NAME.deploy.resources.limits": _works("cpus memory pids"),
    "services.NAME.deploy.resources.reservations": _works(
        "cpus memory generic_resources", devices="GPUs, which each task reserves"
    ),
    "services.NAME.deploy.resources.reservations.devices[]": {
        **_works("capabilities count device_ids"),
        **_all(Fate.IGNORED, driver="the engine finds it"),
        **_refused("options", _NO_SUCH),
    },
    "services.NAME.deploy.resources.reservations.generic_resources[]": _works("discrete_resource_spec"),
    "services.NAME.deploy.resources.reservations.generic_resources[].discrete_resource_spec": _works("kind value"),
    "services.NAME.deploy.restart_policy": _works("condition delay max_attempts window"),
    "services.NAME.deploy.update_config": _works("parallelism delay failure_action monitor max_failure_ratio order"),
    "services.NAME.deploy.rollback_config": _works("parallelism delay failure_action monitor max_failure_ratio order"),
    "services.NAME.healthcheck": _works(
        "test interval timeout retries start_period disable",
        start_interval="for containers, an engine of version 25 or newer",
    ),
    "services.NAME.logging": _works("driver options"),
    "services.NAME.ulimits.LIMIT": _works("soft hard"),
    "services.NAME.devices[]": _works("source target permissions"),
    "services.NAME.env_file[]": _works(
        "path required", format="`raw`: values are taken literally, with quotes and dollar signs"
    ),
    "services.NAME.ports[]": {
        **_works(
            "target published protocol mode name",
            host_ip="an address that every node that may run a task has, such as `127.0.0.1`",
        ),
        **_all(Fate.IGNORED, app_protocol="the cluster does not inspect connections"),
    },
    "services.NAME.volumes[]": {
        **_works("type source target read_only bind volume tmpfs"),
        **_all(Fate.IGNORED, consistency="it has no effect on Linux"),
        **_refused("image", _NO_SUCH),
    },
    "services.NAME.volumes[].bind": {
        **_works(
            "propagation",
            recursive="`enabled` or `disabled`",
            create_host_path="without it, the path must exist on each node that may run a task",
        ),
        **_all(Fate.IGNORED, selinux=SELINUX),
    },
    "services.NAME.volumes[].volume": _works(
        "nocopy labels", subpath="it takes Docker Engine 26 or newer on the nodes"
    ),
    "services.NAME.volumes[].tmpfs": _works("size mode"),
    "services.NAME.networks.NETWORK": {
        **_works("aliases"),
        **dict.fromkeys(("ipv4_address", "ipv6_address"), Key(Fate.IGNORED, f"{_ADDRESSES}; use the service's name")),
        **_refused("link_local_ips mac_address", _ADDRESSES),
        **_refused("driver_opts gw_priority interface_name priority", _NO_SUCH),
    },
    "services.NAME.secrets[]": _works("source target uid gid mode"),
    "services.NAME.configs[]": _works("source target uid gid mode"),
    "networks.NAME": {
        **_works(
            "external labels ipam internal attachable",
            name=_ONE_NAME,
            driver_opts="`com.docker.network.driver.mtu`; `encrypted`: only nodes with WireGuard run its tasks; "
            "`com.docker.network.bridge.name` is ignored",
            enable_ipv6="containers have [IPv6 addresses](networks.md#ipv6) too",
        ),
        **_all(Fate.DIFFERS, driver="`overlay`; with `bridge` the network spans all nodes too, with a warning"),
        **_all(Fate.IGNORED, enable_ipv4="networks have IPv4 addresses"),
    },
    "networks.NAME.ipam": {
        **_works("config"),
        **_all(Fate.IGNORED, driver="the cluster assigns addresses itself"),
        **_refused("options", "the cluster assigns addresses itself"),
    },
    "networks.NAME.ipam.config[]": {
        **_works("subnet"),
        **dict.fromkeys(
            ("gateway", "ip_range", "aux_addresses"),
            Key(Fate.IGNORED, "each node has its part of the subnet and a gateway in it"),
        ),
    },
    "volumes.NAME": _works(
        "external driver driver_opts labels",
        name=_ONE_NAME,
        **{"x-home": _HOME, "x-copies": _COPIES, "x-cluster-spec": _CLUSTER},
    ),
    "volumes.NAME.x-copies": _works(
        "count",
        every="a duration; 5m by default",
        on_loss="`wait` or `copy`, which needs `x-at-most-one: true` at its services",
        max_age="a duration: `on_loss: copy` uses no older copy; 0 restores the default",
    ),
    "volumes.NAME.x-cluster-spec": _works(
        "group access_mode accessibility_requirements capacity_range secrets availability"
    ),
    "volumes.NAME.x-cluster-spec.access_mode": {
        **_works("scope sharing mount_volume"),
        **_refused("block_volume", "tasks get a file system: use mount_volume"),
    },
    "volumes.NAME.x-cluster-spec.access_mode.mount_volume": _works("fs_type mount_flags"),
    "volumes.NAME.x-cluster-spec.accessibility_requirements": {
        **_works("requisite"),
        **_all(
            Fate.IGNORED,
            preferred="the volume is made where its first task runs, which the service's placement decides",
        ),
    },
    "volumes.NAME.x-cluster-spec.accessibility_requirements.requisite[]": _works("segments"),
    "volumes.NAME.x-cluster-spec.capacity_range": _works("required_bytes limit_bytes"),
    "volumes.NAME.x-cluster-spec.secrets[]": _works("key secret"),
    "secrets.NAME": {
        **_works("external file environment labels template_driver driver", name=_ONE_NAME),
        **_all(Fate.IGNORED, driver_opts="Docker gives them to no driver; the secret's labels reach it"),
    },
    "configs.NAME": _works("external file environment content labels template_driver", name=_ONE_NAME),
}
