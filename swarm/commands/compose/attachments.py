"""Parses a service's ports, volumes, secrets, configs and networks, in both the short and the long Compose syntax."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence

from attrs import evolve

from swarm.commands.common.parse import parse_port_address, parse_size
from swarm.commands.compose.keys import SELINUX_HINT
from swarm.commands.compose.project_paths import ProjectPath, is_project_mount, make_path_key
from swarm.commands.compose.scope import HOST_NETWORK, ComposeScope
from swarm.commands.compose.source.coercion import resolve_number
from swarm.commands.compose.source.paths import find_base
from swarm.commands.compose.source.text import SourceText, get_base
from swarm.commands.compose.values import ComposeValue, parse_integer
from swarm.model.rules.secret_rules import FILE_MODE_MAX
from swarm.model.specs import (
    BIND_CREATE_SOURCE,
    BIND_NONRECURSIVE,
    BIND_PROPAGATIONS,
    EXTERNAL_VOLUME_OPTION,
    ContainerSpec,
    FileReference,
    Mount,
    NetworkAttachment,
    Port,
)
from swarm.model.specs.csi_volumes import parse_volume_group
from swarm.model.states import FileKind, MountType, PortProtocol, PublishMode, Writers
from swarm.model.volumes.project_paths import PATH_LABEL

# --- ports ---------------------------------------------------------------------------------------------------------
_PORT_RANGE_PATTERN = re.compile(r"(\d{1,5})(?:-(\d{1,5}))?\Z")
PORTS_PER_ENTRY_MAX = 1000
"""The maximum number of ports in one entry. A longer range is assumed to be a mistake: each port becomes a firewall
rule on every node that runs a task.
"""


def parse_ports(element: ComposeValue, stack: str, routable: ContainerSpec | None) -> tuple[Port, ...]:
    """Parse the published ports. A port without a mode is published on every node.

    `routable` is the service's container if the service has no routes, so that a warning can suggest one.
    """
    return tuple([port for item in element.items() for port in _parse_port_entry(item, stack, routable)])


def _parse_port_entry(item: ComposeValue, stack: str, routable: ContainerSpec | None) -> Iterator[Port]:
    if isinstance(item.value, dict):
        fields = item.fields("services.NAME.ports[]")
        target, published = fields["target"].read_quantity(str, ""), fields["published"].read_quantity(str, "")
        protocol = fields["protocol"].to_lowercase().read_enum(PortProtocol, PortProtocol.TCP)
        mode, name = fields["mode"].read_enum(PublishMode, PublishMode.INGRESS), fields["name"].text()
        address = fields["host_ip"].text()
    else:
        text = item.read_quantity(str, "")
        numbers, _, word = text.partition("/")
        opening, _, target = numbers.rpartition(":")
        address, _, published = opening.rpartition(":")
        protocol = item.derive(word.lower()).read_enum(PortProtocol, PortProtocol.TCP)
        mode, name = PublishMode.INGRESS, ""
    at_address = item.derive(address).read(parse_port_address, "")
    first, is_range, _ = published.partition("-")
    # A published range with a single target asks for any free port in the range. The first one is used instead.
    if is_range and "-" not in target:
        item.warn(f"automatic port selection from the range {published} is not supported: using {first}")
        published = first
    targets, openings = _parse_port_range(item, target), _parse_port_range(item, published) if published else []
    if published and len(openings) != len(targets):
        if openings and targets:
            item.refuse(f"{len(openings)} published ports do not match {len(targets)} container ports")
        return
    if mode is PublishMode.INGRESS and at_address:
        _warn_about_address(item, [Port(it, protocol=protocol, address=at_address) for it in targets], stack, routable)
    is_open = mode is PublishMode.INGRESS and not at_address
    for index, number in enumerate(targets):
        number_open = openings[index] if published else 0
        yield Port(number, number_open, protocol, PublishMode.HOST, name, at_address, is_mode_open=is_open)


def _warn_about_address(item: ComposeValue, ports: Sequence[Port], stack: str, routable: ContainerSpec | None) -> None:
    for port in ports[:1]:
        from swarm.model.ingress.suggestions import is_loopback_web_port, suggest_route

        text = (
            f"the port is published at {port.address} only on the nodes that run a task, because the routing mesh "
            "cannot bind to a specific address"
        )
        if routable is not None and len(ports) == 1 and is_loopback_web_port(routable, port):
            text += f"; to serve it over HTTPS from every node, replace it with {suggest_route(stack, ports)}"
        item.warn(text)


def _parse_port_range(item: ComposeValue, text: str) -> list[int]:
    """Parse a port such as `80` or a range such as `8000-8005` into a list of port numbers."""
    match = _PORT_RANGE_PATTERN.match(text)
    first, last = (int(match[1]), int(match[2] or match[1])) if match else (1, 0)
    if first <= last < first + PORTS_PER_ENTRY_MAX:
        return list(range(first, last + 1))
    item.refuse(
        f"{text!r} is not a port: use PUBLISHED:TARGET as in 8080:80, or a range of up to {PORTS_PER_ENTRY_MAX} ports as "
        "in 8000-8005:80-85"
    )
    return []


# --- volumes -------------------------------------------------------------------------------------------------------
_NON_LINUX_OPTIONS = ("consistent", "cached", "delegated")
"""The mount options that apply only to systems other than Linux."""
_SELINUX_OPTIONS = ("z", "Z")
"""The options that request SELinux relabeling, which the engine does not support in its newer mount API."""


def parse_mounts(element: ComposeValue, scope: ComposeScope) -> tuple[Mount, ...]:
    mounts = [
        _parse_long_mount(item, scope) if isinstance(item.value, dict) else _parse_short_mount(item, scope)
        for item in element.items()
    ]
    return tuple([mount for mount in mounts if mount is not None])


def _parse_short_mount(item: ComposeValue, scope: ComposeScope) -> Mount | None:
    """Parse the short volume syntax: `TARGET`, `SOURCE:TARGET` or `SOURCE:TARGET:OPTION,...`."""
    source, colon, rest = item.text().partition(":")
    target, _, words = rest.partition(":")
    if not colon:
        return Mount(source)
    mount = (
        _build_bind_mount(item, source, target, scope, may_create=True)
        if source[:1] in ("/", ".", "~")
        else _build_volume_mount(item, source, target, scope)
    )
    if mount is None:
        return None
    supported, ignored = (BIND_PROPAGATIONS, ("nocopy",)) if mount.type is MountType.BIND else (("nocopy",), ())
    options = [word for word in words.split(",") if word and word not in ("ro", "rw", *ignored, *_NON_LINUX_OPTIONS)]
    for word in [word for word in options if word in _SELINUX_OPTIONS]:
        # The engine labels the files of a volume by itself.
        if key := mount.labels.get(PATH_LABEL) if is_project_mount(mount) else "":
            scope.paths[key] = evolve(scope.paths[key], has_selinux_option=True)
        elif mount.type is MountType.BIND:
            item.warn(f"option {word} is ignored: {SELINUX_HINT}")
        options.remove(word)
    for word in options:
        if word not in supported:
            item.refuse(f"option {word!r} is not supported here: use ro, rw, {', '.join(supported)}")
    # Of options that contradict each other, the last one applies.
    access = [word for word in words.split(",") if word in ("ro", "rw")]
    return evolve(mount, read_only=access[-1:] == ["ro"], options=(*mount.options, *options[-1:]))


def _parse_long_mount(item: ComposeValue, scope: ComposeScope) -> Mount | None:
    fields = item.fields("services.NAME.volumes[]")
    kind = fields["type"].read_enum(MountType, MountType.VOLUME)
    bind = fields["bind"].fields("services.NAME.volumes[].bind")
    volume = fields["volume"].fields("services.NAME.volumes[].volume")
    tmpfs = fields["tmpfs"].fields("services.NAME.volumes[].tmpfs")
    for other in (MountType.BIND, MountType.VOLUME, MountType.TMPFS):
        allowed = {"subpath"} if (other, kind) == (MountType.VOLUME, MountType.CLUSTER) else {"selinux"}
        if other is not kind and set(fields[other.value].entries()) - allowed:
            fields[other.value].refuse(f"cannot be used with type: {kind}")
    target, source = fields["target"].text(), fields["source"].text()
    mount: Mount | None = Mount(target, type=kind)
    if kind is MountType.BIND:
        mount = _build_bind_mount(
            fields["source"], source, target, scope, may_create=bind["create_host_path"].read_bool()
        )
    elif kind is MountType.VOLUME and source:
        mount = _build_volume_mount(fields["source"], source, target, scope)
    elif kind is MountType.CLUSTER:
        mount = _build_csi_mount(fields["source"], source, target, scope)
    elif kind is MountType.TMPFS and source:
        fields["source"].refuse("a tmpfs mount cannot have a source")
    if mount is None:
        return None
    options = [bind["propagation"].text()] if "propagation" in bind else []
    options += (
        [BIND_NONRECURSIVE]
        if bind["recursive"].read_keyword("enabled", "disabled", default="enabled") == "disabled"
        else []
    )
    options += [BIND_CREATE_SOURCE] if bind["create_host_path"].read_bool() else []
    return evolve(
        mount,
        read_only=fields["read_only"].read_bool(),
        labels={**mount.labels, **volume["labels"].read_mapping()},
        options=(*mount.options, *options, *(["nocopy"] if volume["nocopy"].read_bool() else [])),
        tmpfs_size_bytes=tmpfs["size"].read_quantity(parse_size, 0),
        tmpfs_mode=parse_file_mode(tmpfs["mode"]) or 0,
        subpath=volume["subpath"].text(),
        writers=parse_writers(fields["x-writers"]) or mount.writers,
    )


def parse_writers(element: ComposeValue) -> Writers:
    """Parse the `x-writers` key of a volume or a mount."""
    return Writers(element.read_keyword(Writers.ONE, Writers.MANY, default=Writers.AUTO))


def _build_bind_mount(item: ComposeValue, source: str, target: str, scope: ComposeScope, *, may_create: bool) -> Mount:
    """Build a bind mount. If its source is a project path, record the path in the scope and mark the mount with its key."""
    path, base = scope.resolve_path(source), find_base(source) or get_base(item.value)
    key = make_path_key(path, base, scope.directory, scope.environment) if base else scope.path_aliases.get(path, "")
    if key and "{{" in path:
        item.warn(f"{source} has placeholders, so it stays a bind mount of {path} on each node that runs a task")
    elif key:
        scope.paths.setdefault(key, ProjectPath(key, path, f"{item.line}: {item.path}"))
        return Mount(target, path, MountType.BIND, labels={PATH_LABEL: key})
    scope.host_paths[path] = may_create and scope.host_paths.get(path, True)
    return Mount(target, path, MountType.BIND)


def _build_volume_mount(item: ComposeValue, source: str, target: str, scope: ComposeScope) -> Mount | None:
    if source in scope.volumes:
        return evolve(scope.volumes[source], target=target)
    item.refuse(
        f"volume {source} is not declared: add it to the top-level volumes, or prefix it with ./ if it is a path"
    )
    return None


def _build_csi_mount(item: ComposeValue, source: str, target: str, scope: ComposeScope) -> Mount | None:
    """Build the mount for a CSI volume. The source may be a volume that the stack declares, an external volume, or a
    volume group from which any volume can be used.
    """
    if parse_volume_group(source):
        return Mount(target, source, MountType.CLUSTER)
    mount = _build_volume_mount(item, source, target, scope)
    if mount is None or mount.type is MountType.CLUSTER:
        return mount
    if EXTERNAL_VOLUME_OPTION in mount.options:
        return Mount(target, mount.source, MountType.CLUSTER, writers=mount.writers)
    item.refuse(f"volume {source} is not a cluster volume: give it a driver and x-cluster-spec, or set external: true")
    return None


_DEFAULT_TMPFS_OPTIONS = ("rw", "nosuid", "nodev")
"""The options that the engine applies to every tmpfs mount by default."""


def parse_tmpfs_mounts(element: ComposeValue) -> tuple[Mount, ...]:
    """Parse entries such as `TARGET` or `TARGET:size=64m,mode=1777`. Other options are passed through to the engine."""
    mounts = []
    for item in element.items():
        target, _, words = item.text().partition(":")
        mount = Mount(target, type=MountType.TMPFS)
        for word in filter(None, words.split(",")):
            name, _, value = word.partition("=")
            if name == "size" and not value.endswith("%"):
                mount = evolve(mount, tmpfs_size_bytes=item.derive(value).read(parse_size, 0))
            elif name == "mode":
                mount = evolve(mount, tmpfs_mode=item.derive(value).read(_parse_mode, 0))
            elif word == "ro":
                mount = evolve(mount, read_only=True)
            elif word not in _DEFAULT_TMPFS_OPTIONS:
                mount = evolve(mount, options=(*mount.options, word))
        mounts.append(mount)
    return tuple(mounts)


# --- secrets and configs -------------------------------------------------------------------------------------------
def parse_file_references(element: ComposeValue, kind: FileKind, scope: ComposeScope) -> Iterator[FileReference]:
    """Yield a service's references to secrets or configs, each to the latest version."""
    for item in element.items():
        if isinstance(item.value, dict):
            fields = item.fields(f"services.NAME.{kind.value}s[]")
            source = fields["source"].text()
            target, mode = fields["target"].text(), parse_file_mode(fields["mode"])
            uid, gid = (fields[key].read(parse_integer, None) for key in ("uid", "gid"))
        else:
            source, target, uid, gid, mode = item.text(), "", None, None, None
        if (kind, source) in scope.files:
            yield FileReference(kind, scope.files[kind, source], target=target or source, uid=uid, gid=gid, mode=mode)
        else:
            item.refuse(f"{kind.value} {source} is not declared: add it to the top-level {kind.value}s")


def parse_file_mode(element: ComposeValue) -> int | None:
    """Parse a file mode written as `0440`, `"440"`, or 288 (as `docker stack config` prints it). Return None if it is
    not set.

    YAML reads an unquoted 440 as decimal, so Docker gives the file mode 0670. This function does the same, with a
    warning.
    """
    mode, text = element.read(_parse_mode, None), element.value
    if mode is None or not isinstance(text, SourceText) or not _is_decimal(text) or not re.match(r"[0-7]+\Z", text):
        return mode
    if _is_plausible_mode(int(text, 8)):
        element.warn(
            f"{text} has no leading zero, so it is read as decimal (mode 0{mode:o}), as in Docker: write "
            f"0{text} if you meant octal"
        )
    return mode


def _parse_mode(text: str) -> int:
    if text.startswith(("0x", "0b")) and resolve_number(text).isdecimal():
        text = SourceText(resolve_number(text))
    mode = int(text) if _is_decimal(text) else int(text.replace("o", ""), 8) if re.match(r"0?o?[0-7]+\Z", text) else -1
    if not 0 <= mode <= FILE_MODE_MAX:
        likely = text if re.match(r"[0-7]+\Z", text) else "440"
        raise ValueError(f"{text!r} is not a mode: write it in octal with a leading zero, as in 0{likely}")
    return mode


def _is_decimal(text: str) -> bool:
    """Return True if YAML reads `text` as a decimal integer."""
    return re.match(r"[1-9][0-9]*\Z", text) is not None and isinstance(text, SourceText) and text.is_plain


def _is_plausible_mode(mode: int) -> bool:
    """Return True if `mode` looks intentional.

    The group must have no more permissions than the owner, others no more than the group, and nobody may write or
    execute without being able to read.
    """
    owner, group, others = mode >> 6 & 7, mode >> 3 & 7, mode & 7
    return group & ~owner == others & ~group == 0 and all(digit in (0, 4, 5, 6, 7) for digit in (owner, group, others))


# --- networks ------------------------------------------------------------------------------------------------------
DEFAULT_NETWORK = "default"


def parse_networks(
    element: ComposeValue, service: str, scope: ComposeScope
) -> tuple[tuple[NetworkAttachment, ...], bool]:
    """Return a service's network attachments, and whether it uses the host network instead.

    The service's key in the file is added as an alias on each network.
    """
    entries = element.get_named_entries() or {DEFAULT_NETWORK: evolve(element, value=None)}
    attachments = []
    for key, item in entries.items():
        aliases = (
            item.fields("services.NAME.networks.NETWORK")["aliases"].read_texts() if item.value is not None else ()
        )
        if key in scope.local_networks and len(entries) > 1:
            item.refuse(f"network {scope.local_networks[key]} cannot be combined with other networks")
        elif key in scope.networks:
            attachments.append(NetworkAttachment(scope.networks[key], tuple(dict.fromkeys([service, *aliases]))))
        elif key not in scope.local_networks:
            item.refuse(f"network {key} is not declared: add it to the top-level networks")
    return tuple(attachments), not attachments and any(scope.local_networks.get(key) == HOST_NETWORK for key in entries)
