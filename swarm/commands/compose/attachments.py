"""Reads what containers are given: ports, volumes, secrets, configs and networks, in short and long spellings."""

from __future__ import annotations

import re
from collections.abc import Iterator

from attrs import evolve

from swarm.commands.common.parse import port_address, size_bytes
from swarm.commands.compose.keys import SELINUX
from swarm.commands.compose.scope import HOST, ComposeScope
from swarm.commands.compose.source.text import Text
from swarm.commands.compose.values import Place
from swarm.model.rules.secret_rules import MODE_MAX
from swarm.model.specs import CREATED, EXTERNAL, NONRECURSIVE, PROPAGATIONS, FileUse, Mount, NetworkUse, Port
from swarm.model.states import FileKind, MountType, Protocol, PublishMode
from swarm.model.volumes.mounts import group_of

# --- ports ---------------------------------------------------------------------------------------------------------
_RANGE = re.compile(r"(\d{1,5})(?:-(\d{1,5}))?\Z")
PORTS_MAX = 1000
"""Most ports of one entry. A longer range is a mistake: each port is a rule in the firewall of every node with a
task."""


def ports(place: Place) -> tuple[Port, ...]:
    """The published ports. Without a mode, they are open on every node."""
    return tuple([port for item in place.items() for port in _ports(item)])


def _ports(item: Place) -> Iterator[Port]:
    if isinstance(item.value, dict):
        fields = item.fields("services.NAME.ports[]")
        target, published = fields["target"].text(), fields["published"].text()
        protocol = fields["protocol"].lowered().choice(Protocol, Protocol.TCP)
        mode, name = fields["mode"].choice(PublishMode, PublishMode.INGRESS), fields["name"].text()
        address = fields["host_ip"].text()
    else:
        text = item.text()
        numbers, _, word = text.partition("/")
        opening, _, target = numbers.rpartition(":")
        address, _, published = opening.rpartition(":")
        protocol = item.part(word.lower()).choice(Protocol, Protocol.TCP)
        mode, name = PublishMode.INGRESS, ""
    at_address = item.part(address).read(port_address, "")
    first, is_range, _ = published.partition("-")
    if is_range and "-" not in target:
        item.warn(f"any free port of {published} is asked for: {first} is taken")
        published = first
    targets, openings = _range(item, target), _range(item, published) if published else []
    if published and len(openings) != len(targets):
        if openings and targets:
            item.refuse(f"{len(openings)} published ports do not match {len(targets)} of the container")
        return
    if mode is PublishMode.INGRESS and at_address:
        item.warn(f"open at {at_address} of the nodes that run a task; a port on every node has no address")
    is_open = mode is PublishMode.INGRESS and not at_address
    for at, number in enumerate(targets):
        number_open = openings[at] if published else 0
        yield Port(number, number_open, protocol, PublishMode.HOST, name, at_address, is_mode_open=is_open)


def _range(item: Place, text: str) -> list[int]:
    """The numbers of `80` or `8000-8005`."""
    found = _RANGE.match(text)
    first, last = (int(found[1]), int(found[2] or found[1])) if found else (1, 0)
    if first <= last < first + PORTS_MAX:
        return list(range(first, last + 1))
    item.refuse(
        f"{text!r} is not a port: write PUBLISHED:TARGET as in 8080:80, or 8000-8005:80-85 for up to {PORTS_MAX}"
    )
    return []


# --- volumes -------------------------------------------------------------------------------------------------------
_NOT_HERE = ("consistent", "cached", "delegated")
"""Options for systems other than Linux."""
_SELINUX = ("z", "Z")
"""They ask the engine to label the files, which it does for none of its newer kind of mounts."""


def mounts(place: Place, scope: ComposeScope) -> tuple[Mount, ...]:
    found = [_long_mount(it, scope) if isinstance(it.value, dict) else _short_mount(it, scope) for it in place.items()]
    return tuple([mount for mount in found if mount is not None])


def _short_mount(item: Place, scope: ComposeScope) -> Mount | None:
    """Read `TARGET`, `SOURCE:TARGET` or `SOURCE:TARGET:OPTION,...`."""
    source, colon, rest = item.text().partition(":")
    target, _, words = rest.partition(":")
    if not colon:
        return Mount(source)
    mount = (
        _bind(item, source, target, scope) if source[:1] in ("/", ".", "~") else _volume(item, source, target, scope)
    )
    if mount is None:
        return None
    known, idle = (PROPAGATIONS, ("nocopy",)) if mount.type is MountType.BIND else (("nocopy",), ())
    options = [word for word in words.split(",") if word and word not in ("ro", "rw", *idle, *_NOT_HERE)]
    for word in [word for word in options if word in _SELINUX]:
        item.warn(f"option {word} is ignored: {SELINUX}")
        options.remove(word)
    for word in options:
        if word not in known:
            item.refuse(f"option {word!r} is not supported here: ro, rw, {', '.join(known)}")
    return evolve(mount, read_only="ro" in words.split(","), options=(*mount.options, *options))


def _long_mount(item: Place, scope: ComposeScope) -> Mount | None:
    fields = item.fields("services.NAME.volumes[]")
    kind = fields["type"].choice(MountType, MountType.VOLUME)
    bind = fields["bind"].fields("services.NAME.volumes[].bind")
    volume = fields["volume"].fields("services.NAME.volumes[].volume")
    tmpfs = fields["tmpfs"].fields("services.NAME.volumes[].tmpfs")
    for other in (MountType.BIND, MountType.VOLUME, MountType.TMPFS):
        if other is not kind and set(fields[other.value].entries()) - {"selinux"}:
            fields[other.value].refuse(f"this does not go with type: {kind}")
    target, source = fields["target"].text(), fields["source"].text()
    mount: Mount | None = Mount(target, type=kind)
    if kind is MountType.BIND:
        mount = _bind(fields["source"], source, target, scope)
    elif kind is MountType.VOLUME and source:
        mount = _volume(fields["source"], source, target, scope)
    elif kind is MountType.CLUSTER:
        mount = _of_driver(fields["source"], source, target, scope)
    elif kind is MountType.TMPFS and source:
        fields["source"].refuse("a tmpfs has no source")
    if mount is None:
        return None
    options = [bind["propagation"].text()] if "propagation" in bind else []
    options += [NONRECURSIVE] if bind["recursive"].word("enabled", "disabled", default="enabled") == "disabled" else []
    options += [CREATED] if bind["create_host_path"].switch() else []
    return evolve(
        mount,
        read_only=fields["read_only"].switch(),
        labels={**mount.labels, **volume["labels"].mapping()},
        options=(*mount.options, *options, *(["nocopy"] if volume["nocopy"].switch() else [])),
        tmpfs_size_bytes=tmpfs["size"].read(size_bytes, 0),
        tmpfs_mode=file_mode(tmpfs["mode"]) or 0,
        subpath=volume["subpath"].text(),
    )


def _bind(item: Place, source: str, target: str, scope: ComposeScope) -> Mount:
    path = scope.path(source)
    if not source.startswith("/"):
        item.warn(
            f"{source} is {path} on each node that runs a task; use a config or secret to send a file with the service"
        )
    return Mount(target, path, MountType.BIND)


def _volume(item: Place, source: str, target: str, scope: ComposeScope) -> Mount | None:
    if source in scope.volumes:
        return evolve(scope.volumes[source], target=target)
    item.refuse(f"volume {source} is not declared: add it to the volumes at the end of the file; a path begins with ./")
    return None


def _of_driver(item: Place, source: str, target: str, scope: ComposeScope) -> Mount | None:
    """A volume that a driver makes, or has made, or any one of a group."""
    if group_of(source):
        return Mount(target, source, MountType.CLUSTER)
    mount = _volume(item, source, target, scope)
    if mount is None or mount.type is MountType.CLUSTER:
        return mount
    if EXTERNAL in mount.options:
        return Mount(target, mount.source, MountType.CLUSTER)
    item.refuse(f"no driver makes volume {source}: give it a driver and x-cluster-spec, or external: true")
    return None


_OF_EACH_TMPFS = ("rw", "nosuid", "nodev")
"""Options that engines give every tmpfs anyway."""


def tmpfs(place: Place) -> tuple[Mount, ...]:
    """Read `TARGET` or `TARGET:size=64m,mode=1777`. Other options are passed on to the engine."""
    found = []
    for item in place.items():
        target, _, words = item.text().partition(":")
        mount = Mount(target, type=MountType.TMPFS)
        for word in filter(None, words.split(",")):
            name, _, value = word.partition("=")
            if name == "size" and not value.endswith("%"):
                mount = evolve(mount, tmpfs_size_bytes=item.part(value).read(size_bytes, 0))
            elif name == "mode":
                mount = evolve(mount, tmpfs_mode=item.part(value).read(_mode, 0))
            elif word == "ro":
                mount = evolve(mount, read_only=True)
            elif word not in _OF_EACH_TMPFS:
                mount = evolve(mount, options=(*mount.options, word))
        found.append(mount)
    return tuple(found)


# --- secrets and configs -------------------------------------------------------------------------------------------
def file_uses(place: Place, kind: FileKind, scope: ComposeScope) -> Iterator[FileUse]:
    """Yield the secrets or configs of a service, in their newest version."""
    for item in place.items():
        if isinstance(item.value, dict):
            fields = item.fields(f"services.NAME.{kind.value}s[]")
            source = fields["source"].text()
            target, mode = fields["target"].text(), file_mode(fields["mode"])
            uid, gid = (fields[key].number() if key in fields else None for key in ("uid", "gid"))
        else:
            source, target, uid, gid, mode = item.text(), "", None, None, None
        if (kind, source) in scope.files:
            yield FileUse(kind, scope.files[kind, source], target=target or source, uid=uid, gid=gid, mode=mode)
        else:
            item.refuse(f"{kind.value} {source} is not declared: add it to the {kind.value}s at the end of the file")


def file_mode(place: Place) -> int | None:
    """The mode written as `0440`, `"440"`, or 288, as `docker stack config` prints it. None without one.

    YAML reads 440 without quotes as decimal, and Docker gives the file 0670. It gets the same here, with a warning.
    """
    mode, text = place.read(_mode, None), place.value
    if mode is None or not isinstance(text, Text) or not _is_decimal(text) or not re.match(r"[0-7]+\Z", text):
        return mode
    if _is_usual(int(text, 8)):
        place.warn(f"{text} without a leading zero is the mode 0{mode:o}, as in Docker: write 0{text} if you mean that")
    return mode


def _mode(text: str) -> int:
    mode = int(text) if _is_decimal(text) else int(text.replace("o", ""), 8) if re.match(r"0?o?[0-7]+\Z", text) else -1
    if not 0 <= mode <= MODE_MAX:
        likely = text if re.match(r"[0-7]+\Z", text) else "440"
        raise ValueError(f"{text!r} is not a mode: write it in octal with a leading zero, as in 0{likely}")
    return mode


def _is_decimal(text: str) -> bool:
    """Whether YAML reads it so."""
    return re.match(r"[1-9][0-9]*\Z", text) is not None and isinstance(text, Text) and text.is_plain


def _is_usual(mode: int) -> bool:
    """Whether nobody may do more than the owner and the group, or write or execute what he may not read."""
    owner, group, others = mode >> 6 & 7, mode >> 3 & 7, mode & 7
    return group & ~owner == others & ~group == 0 and all(it in (0, 4, 5, 6, 7) for it in (owner, group, others))


# --- networks ------------------------------------------------------------------------------------------------------
DEFAULT_NETWORK = "default"


def networks(place: Place, service: str, scope: ComposeScope) -> tuple[tuple[NetworkUse, ...], bool]:
    """The networks of a service, where others find it by its key, and whether it uses its machine's own instead."""
    named = place.named() or {DEFAULT_NETWORK: evolve(place, value=None)}
    found = []
    for key, item in named.items():
        aliases = item.fields("services.NAME.networks.NETWORK")["aliases"].texts() if item.value is not None else ()
        if key in scope.local_networks and len(named) > 1:
            item.refuse(f"network {scope.local_networks[key]} cannot be combined with others")
        elif key in scope.networks:
            found.append(NetworkUse(scope.networks[key], tuple(dict.fromkeys([service, *aliases]))))
        elif key not in scope.local_networks:
            item.refuse(f"network {key} is not declared: add it to the networks at the end of the file")
    return tuple(found), not found and any(scope.local_networks.get(key) == HOST for key in named)
