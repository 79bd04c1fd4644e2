"""Generates changes to a service spec from its attrs classes, so that a new field is covered without being listed here.

A uniformly random spec is almost never valid. So a spec is built as a valid one with a few edits, and each field draws
from values that matter for it (`VALUES`) as well as from values of its type.
"""

from __future__ import annotations

from collections.abc import Iterator
from enum import Enum
from functools import cache
from types import NoneType, UnionType
from typing import Any, Union, get_args, get_origin, get_type_hints

import attrs
from attrs import evolve, frozen
from hypothesis import strategies as st

from swarm.model.specs import (
    Autoscale,
    ContainerSpec,
    FileReference,
    GenericSpec,
    LogDriver,
    MetricKind,
    Mount,
    NetworkAttachment,
    Port,
    ProcessSpec,
    ScaleMetric,
    ServiceSpec,
)
from swarm.model.specs.confinement import Confinement
from swarm.model.states import FileKind, MountType, PortProtocol, PublishMode

SECRET, CONFIG = FileKind.SECRET, FileKind.CONFIG


@frozen
class Edit:
    """A change to a spec that sets the field at a dotted path, or extends the field if it is a tuple or a dictionary.

    An empty value clears the field. A path through a tuple refers to its last item. Editing a part that the spec does
    not have changes nothing.
    """

    path: str
    value: Any

    def apply(self, spec: ServiceSpec) -> ServiceSpec:
        result: ServiceSpec = _apply(spec, self.path.split("."), self.value)
        return result


def _apply(old: Any, path: list[str], value: Any) -> Any:
    if not path:
        if value and isinstance(old, tuple):
            return (*old, *value)
        return {**old, **value} if value and isinstance(old, dict) else value
    if isinstance(old, tuple):
        return (*old[:-1], *[_apply(last, path, value) for last in old[-1:]])
    if not hasattr(old, path[0]):
        return old
    return evolve(old, **{path[0]: _apply(getattr(old, path[0]), path[1:], value)})


def make_volume(source: str = "", **options: str) -> Mount:
    return Mount("/volume", source, driver_options=options)


LABEL = '{{index .Service.Labels "x"}}'
"""A placeholder whose value a deployer can change without changing the task."""
NAMES = (
    "shop_data",
    "blog_data",
    "BLOG_data",
    "shop",
    "shopx",
    "blog",
    "blog_web",
    "shop_web",
    "blog_disk",
    "shop_disk",
)
PLACEHOLDERS = (
    LABEL,
    '{{"blog_data"}}',
    "{{.Service.Name}}_data",
    "{{.Node.Hostname}}",
    '{{""}}',
    "shop{{.Task.Slot}}",
    f"shop{LABEL}",
)
TEXTS = ("", "x", "host", "all", "/", "/etc", "../../etc", "bind", *NAMES, *PLACEHOLDERS)
SHARE = make_volume(type="cifs", device="//srv/marker", o="addr=nas", credentials="shop_login")
"""A valid share. With a bind flag its device is also a valid path on the node."""
NFS = make_volume(type="nfs", device=":/export/blog", o="addr=nas,nfsvers=4")
TMPFS_VOLUME = make_volume("shop_tmp", type="tmpfs", device="tmpfs", o="size=1m")
BIND = Mount("/host", "/etc", MountType.BIND)
VOLUME_OPTIONS = (
    *(
        {"o": text}
        for text in (
            "bind",
            "rbind,ro",
            "size=1m,bind",
            '{{"bind"}}',
            LABEL,
            "addr=nas,sec=krb5",
            "addr=evil",
            "password=a,,bind",
        )
    ),
    *({"type": text} for text in ("none", "ext4", "overlay", "proc", "nfs", "cifs", "tmpfs", LABEL)),
    *({"device": text} for text in ("/srv/marker", "/dev/sda1", "//evil/share", ":/export/other", LABEL)),
    *({"credentials": text} for text in ("blog_key", "shop_login", LABEL)),
    {"O": "bind"},
    {"mountpoint": "/srv/marker"},
)

VALUES: dict[str, tuple[Any, ...]] = {
    "ServiceSpec.labels": (
        *({"x": text} for text in ("bind", "blog_data", "/", "_data", "x")),
        *({"com.docker.stack.namespace": text} for text in ("blog", "shop")),
    ),
    "ServiceSpec.ports": tuple(
        Port(80, number, protocol, mode)
        for protocol, numbers in (
            (PortProtocol.TCP, (0, 22, 80, 443, 4242, 4243, 8080)),
            (PortProtocol.UDP, (4242, 4243, 4789)),
        )
        for number in numbers
        for mode in PublishMode
    ),
    "ServiceSpec.autoscale": tuple(
        Autoscale(1, 2, (ScaleMetric(measure, 1, source),))
        for measure, source in (
            (MetricKind.COMMAND, "id"),
            (MetricKind.URL, "http://localhost:80/"),
            (MetricKind.URL, "http://queue.example/"),
            (MetricKind.URL, "http://localhost@queue.example/"),
        )
    ),
    "ServiceSpec.confinement": (Confinement("blog"), Confinement("shop", ("blog",))),
    "Port.published": (22, 80, 4242),
    "TaskSpec.runtime": (ProcessSpec(("sh",)), GenericSpec("other"), ContainerSpec("app")),
    "TaskSpec.files": (
        *(FileReference(SECRET, name) for name in ("shop_key", "blog_key", "BLOG_KEY", "blog_data")),
        *(FileReference(CONFIG, name) for name in ("blog_conf", "blog_data", "shop_shared")),
        FileReference(SECRET, "shop_key", target="../../../etc/shadow"),
    ),
    "FileReference.name": ("blog_key", "blog_data", "shop_key"),
    "TaskSpec.networks": tuple(
        NetworkAttachment(name) for name in ("shop_net", "proxy", "blog_data", "Blog_Data", "host", "bridge")
    ),
    "TaskSpec.log_driver": (
        LogDriver("json-file", {"max-size": "1m"}),
        LogDriver("syslog", {"syslog-address": "unix:///run/x.sock"}),
        LogDriver("", {"syslog-address": "unix:///run/x.sock"}),
        LogDriver("fluentd"),
    ),
    "LogDriver.options": ({"syslog-address": "unix:///run/other.sock"},),
    "ContainerSpec.image": ("registry.example/app:2", "evil.example/app"),
    "ContainerSpec.env": ("A=b", f"A={LABEL}", "A=x,bind"),
    "ContainerSpec.mounts": (
        BIND,
        SHARE,
        NFS,
        TMPFS_VOLUME,
        Mount("/host", LABEL, MountType.BIND),
        Mount("/host", "/etc", MountType.BIND, options=("created",)),
        Mount("/tmp", type=MountType.TMPFS),
        Mount("/volume", "shop_x", driver="local-persist", driver_options={"mountpoint": "/srv/marker"}),
        Mount("/volume", "shop_x", driver="local-persist"),
        *(Mount("/data", source) for source in ("", *NAMES[:5], *PLACEHOLDERS, "cifs-0123456789abcdef")),
        *(Mount("/disk", source, MountType.CLUSTER) for source in ("shop_disk", "blog_disk", "group:blog")),
        *(
            evolve(base, driver_options=base.driver_options | more)
            for base in (SHARE, TMPFS_VOLUME)
            for more in VOLUME_OPTIONS
        ),
    ),
    "Mount.driver_options": VOLUME_OPTIONS,
    "Mount.source": ("blog_data", "/", LABEL),
    "Mount.subpath": ("", "other"),
    "Mount.driver": ("local", "local-persist"),
    "Mount.options": ("bind", "size=1m,bind", "rshared", "external"),
    "ContainerSpec.cap_add": (
        "CHOWN",
        "NET_BIND_SERVICE",
        "ALL",
        "all",
        "SYS_ADMIN",
        "cap_sys_admin",
        "NET_ADMIN",
        "NET_RAW",
        "SYS_PTRACE",
        "DAC_READ_SEARCH",
    ),
    "ContainerSpec.security_opt": (
        *(f"no-new-privileges{rest}" for rest in ("", "=true", ":true", "=false", ":false", "=0")),
        *(
            "seccomp=unconfined",
            "seccomp={}",
            "apparmor=unconfined",
            "label=disable",
            "label=type:spc_t",
            "systempaths=unconfined",
        ),
    ),
    "ContainerSpec.sysctls": tuple(
        {name: "1"}
        for name in (
            "net.ipv4.tcp_syncookies",
            "net.core.somaxconn",
            "net.ipv4.ip_forward",
            "net/ipv4/ip_forward",
            "kernel.msgmax",
            "user.max_user_namespaces",
            "net.ipv4.conf.all.route_localnet",
        )
    ),
    "ContainerSpec.ulimits": ("nofile=1024", "rtprio=99", "rtprio=0:99", "nice=40", "rtprio=-1"),
    "ContainerSpec.oom_score_adj": (-1000, -1, 500),
    "ContainerSpec.cpuset": ("0", "0-1,3"),
    "ContainerSpec.devices": ("/dev/sda:/dev/sda:rwm",),
    "Isolation.ipc": ("host", "private", "container:blog_web.1"),
    "Isolation.userns": ("host",),
    "Isolation.cgroupns": ("host", "private"),
    "Isolation.uts": ("host",),
    "Isolation.runtime": ("runsc", "nvidia", "sysbox-runc"),
    "Isolation.gpus": ("all", "1", "device=0"),
    "Isolation.gpu_driver": ("nvidia", "intel"),
    "Isolation.gpu_capabilities": ("video",),
    "Isolation.network_of": (
        "none",
        "container:blog_web.1",
        "container:shop_web.1",
        *(f"service:{name}" for name in ("blog_web", "shop_web", "SHOP_WEB", "shop_agent", "shop_new")),
    ),
}
"""Interesting values, keyed by class and field name. For a tuple field, the values are its items."""


@cache
def get_field_types(cls: type) -> dict[str, Any]:
    hints = get_type_hints(cls)
    return {field.name: hints[field.name] for field in attrs.fields(cls)}


def walk_fields(cls: type = ServiceSpec, prefix: str = "") -> Iterator[tuple[str, type, str]]:
    """Yield the path, class and name of every field that can occur in a spec."""
    for name, hint in get_field_types(cls).items():
        yield prefix + name, cls, name
        for inner in get_args(hint) or (hint,):
            # Processes and generic tasks are refused as a whole, and their fields would shadow those of containers.
            if isinstance(inner, type) and attrs.has(inner) and inner not in (ProcessSpec, GenericSpec):
                yield from walk_fields(inner, f"{prefix}{name}.")


@cache
def generate_type(hint: Any) -> st.SearchStrategy[Any]:
    """Return a strategy for any type that a spec may use. Numbers stay small, because they can be replica counts."""
    origin, arguments = get_origin(hint), get_args(hint)
    if hasattr(hint, "__supertype__"):
        return generate_type(hint.__supertype__)
    if origin in (Union, UnionType):
        return st.one_of([generate_type(member) for member in arguments])
    if origin is tuple:
        return st.lists(generate_type(arguments[0]), max_size=1).map(tuple)
    if origin is dict:
        return st.dictionaries(generate_type(arguments[0]), generate_type(arguments[1]), max_size=1)
    if attrs.has(hint):
        required = [field.name for field in attrs.fields(hint) if field.default is attrs.NOTHING]
        fields = {name: generate_field(hint, name) for name in get_field_types(hint)}
        chosen = st.sampled_from([*fields] or [""])
        return chosen.flatmap(
            lambda name: st.builds(hint, **{key: fields[key] for key in fields if key in (*required, name)})
        )
    if issubclass(hint, Enum):
        return st.sampled_from(hint)
    return st.sampled_from(SIMPLE_VALUES[hint])


SIMPLE_VALUES: dict[type, tuple[Any, ...]] = {
    str: TEXTS,
    int: (1, 0, 2, -1),
    float: (1.0, 0.0, 60.0),
    bool: (True, False),
    bytes: (b"x",),
    NoneType: (None,),
}


def list_values(cls: type, name: str) -> list[Any]:
    """Return the values that matter for a field: those in `VALUES`, or else all values of a boolean or an enum."""
    hint = get_field_types(cls)[name]
    values = VALUES.get(f"{cls.__name__}.{name}", ())
    if not values and isinstance(hint, type) and issubclass(hint, bool | Enum):
        return [True, False] if hint is bool else [*hint]
    return [(value,) if get_origin(hint) is tuple else value for value in values]


def generate_field(cls: type, name: str) -> st.SearchStrategy[Any]:
    values, any_value = list_values(cls, name), generate_type(get_field_types(cls)[name])
    return st.sampled_from(values) | any_value if values else any_value


LISTED_EDITS = [Edit(path, value) for path, cls, name in walk_fields() for value in list_values(cls, name)]
_ANY_EDIT = st.sampled_from(
    [st.builds(Edit, st.just(path), generate_field(cls, name)) for path, cls, name in walk_fields()]
)
EDITS = st.sampled_from(LISTED_EDITS) | _ANY_EDIT.flatmap(lambda strategy: strategy)
