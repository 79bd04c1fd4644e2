"""Parses what users type: durations, sizes, numbers of CPUs, key=value pairs, ports, mounts.

Every function raises `ValueError` with the wrong text and an example of a correct one.
"""

from __future__ import annotations

import csv
import json
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from ipaddress import ip_address
from types import MappingProxyType

from swarm.model.specs import ANYWHERE, CREATED, NONRECURSIVE, GenericResource, Mount, Platform, Port
from swarm.model.states import MountType, Protocol, PublishMode
from swarm.model.text.durations import duration_s as duration_s
from swarm.model.volumes.network_shares import KINDS, share_options

_SIZE = re.compile(r"(\d{1,18}(?:\.\d+)?)\s*([kmgt]?)(?:i?b)?\Z", re.IGNORECASE)
_SIZE_FACTORS = {"": 1, "k": 1 << 10, "m": 1 << 20, "g": 1 << 30, "t": 1 << 40}


def size_bytes(text: str) -> int:
    """Bytes in `512m`, `2g` or `64MiB`. Units are powers of 1024, and a plain number means bytes."""
    found = _SIZE.match(text.strip())
    if not found:
        raise ValueError(f"{text!r} is not a size: write 512m, 2g or a number of bytes")
    return int(float(found[1]) * _SIZE_FACTORS[found[2].lower()])


def swap_bytes(text: str) -> int | None:
    """Bytes of swap. None for `default`: as much as the memory limit."""
    return None if text == "default" else size_bytes(text)


def nano_cpus(text: str) -> int:
    """Nano-CPUs in a number of cores: `0.5` is half a core."""
    try:
        cores = float(text)
    except ValueError:
        cores = -1.0
    if not 0 <= cores < 1e9:
        raise ValueError(f"{text!r} is not a number of cores: write 0.5 or 2")
    return round(cores * 1e9)


_PART_OF_WORD = re.compile(
    r"""(?P<blank>[ \t\r\n]+) | '(?P<single>[^']*)' | "(?P<double>(?:[^"\\]|\\.)*)" | (?P<plain>(?:[^ \t\r\n'"\\]|\\.)+)""",
    re.DOTALL | re.VERBOSE,
)
_ESCAPED = {"n": "\n", "t": "\t"}


def words(text: str) -> tuple[str, ...]:
    """The words of a command in one text, as Docker Compose splits it.

    Unlike in a shell, a backslash in double quotes is dropped before any character, and `\\n` and `\\t` are a new line
    and a tab.
    """
    found: list[str] = []
    is_open, position = False, 0
    while position < len(text):
        part = _PART_OF_WORD.match(text, position)
        if part is None:
            raise ValueError(f"{text[position:][:60]!r} has a quote that is not closed, or ends with a backslash")
        position = part.end()
        if part["blank"]:
            is_open = False
            continue
        if not is_open:
            found.append("")
        is_open = True
        found[-1] += part["single"] or re.sub(
            r"\\(.)", lambda it: _ESCAPED.get(it[1], it[1]), part["double"] or part["plain"] or "", flags=re.DOTALL
        )
    return tuple(found)


def shell_sign(text: str) -> str:
    """The first operator of a shell that stands in a command without quotes or a backslash; empty for none."""
    bare = " ".join(re.sub(r"\\.", " ", part["plain"] or "") for part in _PART_OF_WORD.finditer(text))
    found = re.search("[;&|<>]{1,2}", bare)
    return found[0] if found else ""


def host(text: str) -> str:
    """An entry of a hosts file as `NAME:IP`, from `NAME:IP` or `NAME=IP`. An IPv6 address may stand in brackets."""
    name, _, address = text.replace("=", ":", 1).partition(":")
    if not name or not address:
        raise ValueError(f"{text!r} is not NAME:IP, as in db:10.0.0.5")
    is_bracketed = address.startswith("[") and address.endswith("]")
    return f"{name}:{address[1:-1] if is_bracketed else address}"


def key_value(text: str, what: str) -> tuple[str, str]:
    """Key and value of `key=value`; a key without `=` gets an empty value."""
    key, _, value = text.partition("=")
    if not key.strip():
        raise ValueError(f"{what} {text!r} has no name: write NAME=VALUE")
    return key.strip(), value


def pairs(texts: Iterable[str], what: str) -> dict[str, str]:
    """The same for several; a later one replaces an earlier one."""
    return dict(key_value(text, what) for text in texts)


def fields_of(
    parts: Iterable[str], what: str, known: frozenset[str], aliases: Mapping[str, str] = MappingProxyType({})
) -> dict[str, str]:
    """The fields in `key=value` texts. Each must be known, and must not be given twice with different values."""
    found: dict[str, str] = {}
    for part in parts:
        value = part.partition("=")[2].strip()
        key = aliases.get(_key(part), _key(part))
        if key not in known:
            raise ValueError(f"{what}: {key!r} is not known; the fields are {', '.join(sorted(known))}")
        if found.setdefault(key, value) != value:
            raise ValueError(f"{what}: {key} is given twice, with different values")
    return found


def _key(part: str) -> str:
    return part.partition("=")[0].strip().lower()


_PORT_FIELDS = frozenset({"target", "published", "protocol", "mode", "name", "address"})
ALL_ADDRESSES = ("", "0.0.0.0", "::", "[::]")
"""Addresses that mean that a port is open at all addresses of its node."""


def port(text: str) -> Port:
    """Parse a port: `8080:80/tcp`, `127.0.0.1:8080:80`, `80`, or `published=8080,target=80,protocol=tcp,mode=host`."""
    if "=" in text:
        values = fields_of(text.split(","), f"port {text!r}", _PORT_FIELDS)
    else:
        numbers, _, protocol = text.partition("/")
        opening, _, target = numbers.rpartition(":")
        address, _, published = opening.rpartition(":")
        values = {"target": target, "published": published, "protocol": protocol or "tcp", "address": address}
    try:
        address = port_address(values.get("address", ""))
        return Port(
            target=int(values.get("target", "")),
            published=int(values.get("published") or 0),
            protocol=Protocol(values.get("protocol", "tcp").lower()),
            mode=PublishMode(values.get("mode", "host").lower()),
            name=values.get("name", ""),
            address=address,
            is_mode_open=not (address or "mode" in values),
        )
    except ValueError:
        raise ValueError(
            f"port {text!r} is not a port: write [ADDRESS:]PUBLISHED:TARGET[/tcp|udp|sctp] or published=8080,target=80"
        ) from None


def port_address(text: str) -> str:
    """The single address at which a port is open, such as `127.0.0.1` or `::1`. Empty for all addresses."""
    return "" if text in ALL_ADDRESSES else str(ip_address(text.removeprefix("[").removesuffix("]")))


_OF_SHARES = frozenset({"type", "source", "target", "readonly", "options", "secret"})
_ALIASES = {"src": "source", "dst": "target", "destination": "target", "ro": "readonly"}
_OF_ANY_MOUNT = frozenset({"type", "source", "target", "readonly"})
_BIND_SWITCHES = {"bind-nonrecursive": NONRECURSIVE, "bind-create-src": CREATED}
_OF_MOUNTS = {
    MountType.BIND: frozenset({"bind-propagation", *_BIND_SWITCHES}),
    MountType.VOLUME: frozenset(
        {"volume-driver", "volume-home", "volume-nocopy", "volume-opt", "volume-label", "volume-subpath"}
    ),
    MountType.TMPFS: frozenset({"tmpfs-size", "tmpfs-mode"}),
    MountType.CLUSTER: frozenset(),
}
ANY = "any"
SHARED_MEMORY = "/dev/shm"
_REPEATABLE = frozenset({"volume-opt", "volume-label"})


def shared_memory(size: int) -> Mount:
    """What a container has at /dev/shm."""
    return Mount(SHARED_MEMORY, type=MountType.TMPFS, tmpfs_size_bytes=size, tmpfs_mode=0o1777)


def mount(text: str) -> Mount:
    """Parse a mount: `type=bind,source=/srv,target=/data,readonly` or `type=tmpfs,target=/tmp,tmpfs-size=64m`.

    A part that contains a comma has to be quoted: `type=volume,target=/d,"volume-opt=o=addr=10.0.0.9,rw"`.
    """
    try:
        parts = next(csv.reader([text]), [])
    except csv.Error as error:
        raise ValueError(f"mount {text!r}: {error}") from None
    if any(part.strip().lower() in (f"type={kind}" for kind in KINDS) for part in parts):
        return _share(text, parts)
    repeated = [part for part in parts if _key(part) in _REPEATABLE]
    values = fields_of(
        [part for part in parts if _key(part) not in _REPEATABLE],
        f"mount {text!r}",
        _OF_ANY_MOUNT.union(*_OF_MOUNTS.values()),
        _ALIASES,
    )
    target = values.get("target")
    if not target:
        raise ValueError(f"mount {text!r} has no target: write type=bind,source=/srv,target=/data")
    try:
        kind = MountType(values.get("type", "volume"))
    except ValueError:
        raise ValueError(
            f"mount type {values['type']!r} is not known: bind, volume, tmpfs, cluster, nfs or cifs"
        ) from None
    for key in (*values, *map(_key, repeated)):
        if key not in _OF_ANY_MOUNT | _OF_MOUNTS[kind]:
            raise ValueError(f"mount {text!r}: {key} does not go with type={kind}")
    mode = values.get("tmpfs-mode", "0")
    if not re.fullmatch(r"[0-7]+", mode):
        raise ValueError(f"tmpfs mode {mode!r} is not octal: write 1777")
    options = [values["bind-propagation"]] if "bind-propagation" in values else []
    options += [option for key, option in _BIND_SWITCHES.items() if _switch(values, key)]
    if values.get("volume-home", ANY) != ANY:
        raise ValueError(
            f"volume-home={values['volume-home']} is not known: any, or leave it out to stay with the data"
        )
    options += [ANYWHERE] if "volume-home" in values else []
    return Mount(
        target=target,
        source=values.get("source", ""),
        type=kind,
        read_only=_switch(values, "readonly"),
        driver=values.get("volume-driver", ""),
        driver_options=_pairs(repeated, "volume-opt"),
        labels=_pairs(repeated, "volume-label"),
        tmpfs_size_bytes=size_bytes(values["tmpfs-size"]) if "tmpfs-size" in values else 0,
        tmpfs_mode=int(mode, 8),
        options=(*options, *(["nocopy"] if _switch(values, "volume-nocopy") else [])),
        subpath=values.get("volume-subpath", ""),
    )


def _share(text: str, parts: Sequence[str]) -> Mount:
    """Parse `type=nfs,source=nas:/export/data,target=/data,options=nfsvers=4.2`. Options that have a comma are quoted, or
    given one by one."""
    options = ",".join(part.partition("=")[2] for part in parts if _key(part) == "options")
    rest = [part for part in parts if _key(part) != "options"]
    values = fields_of(rest, f"mount {text!r}", _OF_SHARES, _ALIASES)
    if not values.get("target"):
        raise ValueError(f"mount {text!r} has no target: write type=nfs,source=nas:/export/data,target=/data")
    try:
        found = share_options(values["type"].lower(), values.get("source", ""), options, values.get("secret", ""))
    except ValueError as error:
        raise ValueError(f"mount {text!r}: {error}") from None
    return Mount(target=values["target"], read_only=_switch(values, "readonly"), driver_options=found)


def _pairs(parts: Iterable[str], field: str) -> dict[str, str]:
    """The `NAME=VALUE` pairs of all parts `field=NAME=VALUE`."""
    return dict(key_value(part.partition("=")[2], field) for part in parts if _key(part) == field)


_SWITCHES = {"": True, "1": True, "true": True, "0": False, "false": False}


def _switch(values: Mapping[str, str], key: str) -> bool:
    """Whether a field that needs no value is set, as in `readonly` or `readonly=true`."""
    value = values.get(key, "false").lower()
    if value not in _SWITCHES:
        raise ValueError(f"{key}={value} is neither true nor false")
    return _SWITCHES[value]


_SECURITY_OPTION = re.compile(r"(no-new-privileges|apparmor|seccomp|label)(?:[=:](.+))?", re.DOTALL)
_SECCOMP_WORDS = ("unconfined", "builtin")


def _no_file(path: str) -> str:
    raise ValueError(f'seccomp={path}: give the profile itself, as in "seccomp=$(cat {path})"')


def security_option(text: str, read: Callable[[str], str] = _no_file) -> str:
    """A security option as `NAME=VALUE`, the engines' form, from `no-new-privileges` or `apparmor:web`. `read` returns
    the text of a seccomp profile."""
    found = _SECURITY_OPTION.fullmatch(text.strip())
    name, value = found.groups() if found else ("", None)
    if name == "no-new-privileges":
        value = (value or "true").lower()
    if not value or (name == "no-new-privileges" and value not in ("true", "false")):
        raise ValueError(
            f"{text!r} is not a security option: write no-new-privileges, apparmor=PROFILE, seccomp=unconfined or label=disable"
        )
    if name == "seccomp" and value not in _SECCOMP_WORDS:
        profile = value if value.startswith("{") else read(value)
        try:
            value = json.dumps(json.loads(profile), separators=(",", ":"))
        except ValueError as error:
            raise ValueError(f"{text[:60]!r} is not a seccomp profile in JSON: {error}") from None
    return f"{name}={value}"


def device(text: str) -> str:
    """A device as the spec has it, from `PATH[:PATH_IN_CONTAINER][:PERMISSIONS]`."""
    source, *rest = text.split(":")
    permissions = rest.pop() if rest and not rest[-1].startswith("/") else "rwm"
    target = rest.pop() if rest else source
    if rest or not source.startswith("/") or not permissions or set(permissions) - set("rwm"):
        raise ValueError(f"{text!r} is not a device: write PATH[:PATH_IN_CONTAINER][:rwm], as in /dev/ttyUSB0")
    return f"{source}:{target}:{permissions}"


def device_name(device: str) -> str:
    """The path in the container: a later device replaces an earlier one with the same."""
    return device.split(":")[1]


def security_option_name(option: str) -> str:
    """The name by which a later option replaces an earlier one. There may be several labels."""
    return option if option.startswith("label=") else option.partition("=")[0]


def generic_resource(text: str) -> GenericResource:
    """Parse an amount of a resource: `gpu=2`."""
    kind, _, amount = text.partition("=")
    if not kind or not amount.isdigit():
        raise ValueError(f"generic resource {text!r} is not an amount of a kind: write gpu=2")
    return GenericResource(kind=kind, amount=int(amount))


def preference(text: str) -> str:
    """The label in `spread=node.labels.zone`."""
    kind, _, label = text.partition("=")
    if kind.strip() != "spread" or not label.strip():
        raise ValueError(f"placement preference {text!r} is not known: write spread=node.labels.zone")
    return label.strip()


def platform(text: str) -> Platform:
    """Parse an operating system and architecture: `linux/amd64`."""
    os, slash, architecture = text.partition("/")
    if not slash:
        raise ValueError(f"platform {text!r} is not OS/ARCHITECTURE: write linux/amd64")
    return Platform(architecture=architecture, os=os)
