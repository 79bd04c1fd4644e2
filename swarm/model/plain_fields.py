"""Lists the plain fields of a container's spec: the scalars and string lists that every format passes on unchanged.

A row gives a field's name in each format. The flags, the Compose parser and exporter, the Docker API, the engine's
configuration and `svc inspect` all read the table. A row omits a format that lacks the field or needs its own code for it.

A row grants no permission. `access/table.py` and `executors/docker/confinement.py` each decide what a deployer may set,
and the field's declaration says which version it needs and who may read it.

`swarm svc create --help` loads this module, so it must not import the specs.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from enum import Enum, auto
from operator import attrgetter
from typing import Any, TypeVar

from attrs import evolve

from swarm.classes import frozen

T = TypeVar("T")

FIRST = "(first)"
"""The value of `after` for an entry that precedes all others."""


class FieldKind(Enum):
    """The type of a plain field. Its default must be the type's empty value, or None if it is optional."""

    TEXT = auto()
    INT = auto()
    BOOL = auto()
    OPTIONAL_BOOL = auto()
    TEXT_LIST = auto()


@frozen
class Flag:
    """A flag of `svc create` and `svc update`. For a list, it is repeatable and adds entries."""

    name: str
    help: str
    short: str = ""
    after: str = ""
    """The flag that precedes this one in `--help`. See `insert_entries`."""


@frozen
class ListFlags:
    """The flags of a list: `--NAME` for `svc create`, and `--NAME-add` and `--NAME-rm` for `svc update`."""

    name: str
    noun: str
    """What `--help` calls one entry, such as `a custom DNS server`."""
    syntax: str
    removal_key: str
    """What `--help` calls the argument of `--NAME-rm`, such as `address`."""
    separator: str = ""
    """The character that ends an entry's name, if entries have a name and a value."""
    after: str = ""


@frozen
class Compose:
    """A key of a service in a Compose file."""

    name: str
    note: str = ""
    """The note in the Compose reference."""
    drops_empty_items: bool = False
    """Whether to skip the empty list items that unset variables leave."""
    after: str = ""
    """The key that precedes this one in `stack export`."""


@frozen
class Label:
    """The text that `svc inspect` shows for a field that is set."""

    text: str
    after: str = ""
    """The entry after which `svc inspect` shows this one. See `insert_entries`.

    For `PlainField.label`, give a line's title, such as `Mounts`. For `PlainField.summary`, give a field's path, such as
    `isolation.gpus`.
    """


@frozen
class PlainField:
    """A field of `ContainerSpec`, with its name in each format."""

    path: str
    """The attribute's dotted path."""
    kind: FieldKind
    flag: Flag | ListFlags | None = None
    compose: Compose | None = None
    docker: str = ""
    """The key in the `ContainerSpec` of Docker's service JSON, as `KEY` or `SECTION.KEY`."""
    engine: str = ""
    """The key in the engine's container configuration, as `KEY` or `HostConfig.KEY`."""
    label: Label | None = None
    """The title of the field's own line in `svc inspect`."""
    summary: Label | None = None
    """The field's item in the `Container` line of `svc inspect`, as a format string for the value."""
    valid: range | tuple[str, ...] | None = None
    """The values to which the field may be set. `rules/containers.py` has all other validation."""
    noun: str = ""
    """The field's name in the error for a value that is not in `valid`."""
    is_for_processes: bool = False
    """Whether `ProcessSpec` has the field too."""
    is_unordered: bool = False
    """Whether the list's order and duplicates have no meaning, so that changing them replaces no task."""
    is_always_sent: bool = False
    """Whether the field is sent to the engine even when it has its default value."""

    def get_value(self, runtime: object) -> Any:
        return attrgetter(self.path)(runtime)

    def is_set(self, runtime: object) -> bool:
        """Return True if the field does not have its default value."""
        value = self.get_value(runtime)
        return value is not None if self.kind is FieldKind.OPTIONAL_BOOL else bool(value)


PLAIN_FIELDS = (
    PlainField(
        "dir",
        FieldKind.TEXT,
        flag=Flag("--workdir", "Working directory", "-w", after="--env-file"),
        compose=Compose("working_dir", after="environment"),
        docker="Dir",
        engine="WorkingDir",
        label=Label("Directory", after="Environment"),
        is_for_processes=True,
    ),
    PlainField(
        "user",
        FieldKind.TEXT,
        flag=Flag("--user", "User (and group) to run as: NAME, UID or UID:GID", "-u"),
        compose=Compose("user"),
        docker="User",
        engine="User",
        label=Label("User"),
        is_for_processes=True,
    ),
    PlainField(
        "stop_signal",
        FieldKind.TEXT,
        flag=Flag("--stop-signal", "Signal to stop a task (default SIGTERM)", after="--route-rm"),
        compose=Compose("stop_signal", after="volumes"),
        docker="StopSignal",
        engine="StopSignal",
        is_for_processes=True,
    ),
    PlainField(
        "hostname",
        FieldKind.TEXT,
        flag=Flag("--hostname", "Container hostname", after="--entrypoint"),
        compose=Compose("hostname", after="group_add"),
        docker="Hostname",
        engine="Hostname",
        label=Label("Hostname", after="Mounts"),
    ),
    # The executor sends the groups itself, together with those of the task's GPUs.
    PlainField(
        "groups",
        FieldKind.TEXT_LIST,
        flag=ListFlags("--group", "a supplementary user group", "NAME or GID", "name or GID"),
        compose=Compose("group_add", after="user"),
        docker="Groups",
        label=Label("Groups", after="Resolver options"),
        is_unordered=True,
    ),
    PlainField(
        "dns",
        FieldKind.TEXT_LIST,
        flag=ListFlags("--dns", "a custom DNS server", "used instead of the node's", "address", after="--host-rm"),
        compose=Compose(
            "dns",
            "these servers resolve names that are not found on the service's networks",
            drops_empty_items=True,
            after="healthcheck",
        ),
        docker="DNSConfig.Nameservers",
        engine="HostConfig.Dns",
        label=Label("Name servers", after="Hosts"),
    ),
    PlainField(
        "dns_search",
        FieldKind.TEXT_LIST,
        flag=ListFlags("--dns-search", "a custom DNS search domain", "used instead of the node's", "name"),
        compose=Compose("dns_search", "the search domains apply to names without a dot"),
        docker="DNSConfig.Search",
        engine="HostConfig.DnsSearch",
        label=Label("Search domains"),
    ),
    PlainField(
        "dns_options",
        FieldKind.TEXT_LIST,
        flag=ListFlags("--dns-option", "a DNS resolver option", "such as timeout:2", "name", separator=":"),
        compose=Compose("dns_opt"),
        docker="DNSConfig.Options",
        engine="HostConfig.DnsOptions",
        label=Label("Resolver options"),
        is_unordered=True,
    ),
    PlainField(
        "isolation.privileged",
        FieldKind.BOOL,
        flag=Flag("--privileged", "Give the container full root privileges on its node", after="--pid"),
        compose=Compose("privileged", after="memswap_limit"),
        engine="HostConfig.Privileged",
        summary=Label("privileged", after="oom_score_adj"),
    ),
    PlainField(
        "isolation.ipc",
        FieldKind.TEXT,
        flag=Flag("--ipc", "IPC mode to use: host, private, shareable or none"),
        compose=Compose("ipc", "`host`, `private`, `shareable` or `none`"),
        engine="HostConfig.IpcMode",
        summary=Label("ipc={}", after="isolation.gpus"),
        valid=("host", "private", "shareable", "none"),
        noun="ipc mode",
    ),
    PlainField(
        "isolation.userns",
        FieldKind.TEXT,
        flag=Flag("--userns", "User namespace to use: host disables the engine's user remapping"),
        compose=Compose("userns_mode", "`host`"),
        engine="HostConfig.UsernsMode",
        summary=Label("userns={}"),
        valid=("host",),
        noun="userns mode",
    ),
    PlainField(
        "isolation.cgroupns",
        FieldKind.TEXT,
        flag=Flag("--cgroupns", "Cgroup namespace to use: host or private"),
        compose=Compose("cgroup", "`host` or `private`"),
        engine="HostConfig.CgroupnsMode",
        summary=Label("cgroupns={}"),
        valid=("host", "private"),
        noun="cgroupns mode",
    ),
    PlainField(
        "isolation.uts",
        FieldKind.TEXT,
        flag=Flag("--uts", "UTS namespace to use: host shares the node's hostname"),
        compose=Compose("uts", "`host`"),
        engine="HostConfig.UTSMode",
        summary=Label("uts={}"),
        valid=("host",),
        noun="uts mode",
    ),
    PlainField(
        "isolation.runtime",
        FieldKind.TEXT,
        flag=Flag("--runtime", "Runtime to use for the container, such as runsc"),
        compose=Compose("runtime", "the runtime must exist on each engine that may run a task"),
        engine="HostConfig.Runtime",
        summary=Label("runtime={}"),
    ),
    PlainField(
        "tty",
        FieldKind.BOOL,
        flag=Flag("--tty", "Allocate a pseudo-TTY", "-t", after="--gpus"),
        compose=Compose("tty", after="stop_grace_period"),
        docker="TTY",
        engine="Tty",
        summary=Label("terminal", after="init"),
        is_always_sent=True,
    ),
    PlainField(
        "open_stdin",
        FieldKind.BOOL,
        compose=Compose("stdin_open"),
        docker="OpenStdin",
        engine="OpenStdin",
        is_always_sent=True,
    ),
    PlainField(
        "read_only",
        FieldKind.BOOL,
        flag=Flag("--read-only", "Mount the container's root filesystem as read only"),
        compose=Compose("read_only"),
        docker="ReadOnly",
        engine="HostConfig.ReadonlyRootfs",
        summary=Label("read-only"),
    ),
    PlainField(
        "init",
        FieldKind.OPTIONAL_BOOL,
        flag=Flag("--init", "Run an init process in each container"),
        compose=Compose("init"),
        docker="Init",
        engine="HostConfig.Init",
        summary=Label("init process", after=FIRST),
    ),
    PlainField(
        "cap_add",
        FieldKind.TEXT_LIST,
        flag=Flag("--cap-add", "Add a Linux capability (repeatable)"),
        compose=Compose("cap_add", after="extra_hosts"),
        docker="CapabilityAdd",
        engine="HostConfig.CapAdd",
    ),
    PlainField(
        "cap_drop",
        FieldKind.TEXT_LIST,
        flag=Flag("--cap-drop", "Drop a Linux capability (repeatable)"),
        compose=Compose("cap_drop"),
        docker="CapabilityDrop",
        engine="HostConfig.CapDrop",
    ),
    PlainField(
        "oom_score_adj",
        FieldKind.INT,
        flag=Flag(
            "--oom-score-adj",
            "OOM score adjustment, from -1000 (killed last) to 1000 (killed first)",
            after="--ulimit-rm",
        ),
        compose=Compose("oom_score_adj", after="pid"),
        docker="OomScoreAdj",
        engine="HostConfig.OomScoreAdj",
        summary=Label("OOM score {:+}", after="pid"),
        valid=range(-1000, 1001),
        noun="OOM score",
    ),
    PlainField(
        "cpuset",
        FieldKind.TEXT,
        compose=Compose(
            "cpuset",
            "the CPUs that tasks may use, as in `0-3,8`; they are not reserved, and a task fails on a node that "
            "lacks one of them, so add a placement constraint if nodes differ",
        ),
        engine="HostConfig.CpusetCpus",
        label=Label("CPU set", after="Security"),
    ),
)
PROCESS_FIELDS = tuple([field for field in PLAIN_FIELDS if field.is_for_processes])


def index_by_engine_key(section: str) -> dict[str, PlainField]:
    """Return the fields in a section of the engine's configuration, by key. The top level's name is empty."""
    paths = [(field.engine.rpartition("."), field) for field in PLAIN_FIELDS if field.engine]
    return {key: field for (parent, _, key), field in paths if parent == section}


def replace_values(runtime: T, values: Mapping[str, Any]) -> T:
    """Return a copy of `runtime` with new values, which are keyed by their dotted paths."""
    changes: dict[str, Any] = {}
    for path, value in values.items():
        name, _, rest = path.partition(".")
        changes[name] = replace_values(changes.get(name, getattr(runtime, name)), {rest: value}) if rest else value
    return evolve(runtime, **changes)  # type: ignore[misc]  # `T` is always a spec class


def insert_entries(entries: Iterable[T], additions: Iterable[tuple[str, T]], get_name: Callable[[T], str]) -> list[T]:
    """Return a format's own entries with those of plain fields inserted, so that related settings appear together.

    An addition is a pair `(after, entry)`. The entry follows the one named `after`, or the previous addition if `after`
    is empty.
    """
    followers: dict[str, list[T]] = {}
    previous = FIRST
    for after, entry in additions:
        followers.setdefault(after or previous, []).append(entry)
        previous = get_name(entry)

    def add_followers(leaders: Iterable[T]) -> Iterator[T]:
        for leader in leaders:
            yield leader
            yield from add_followers(followers.pop(get_name(leader), ()))

    merged = list(add_followers([*followers.pop(FIRST, ()), *entries]))
    assert not followers, f"`after` must name an entry, but these do not exist: {', '.join(followers)}"
    return merged
