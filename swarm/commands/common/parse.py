"""Parses command-line values: durations, sizes, CPU counts, key=value pairs, ports and mounts.

On invalid input, every function raises a `ValueError` whose message quotes the input and gives a valid example.
"""

from __future__ import annotations

import csv
import json
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from ipaddress import ip_address
from types import MappingProxyType

from swarm.model.gpus import is_cdi_name
from swarm.model.specs import (
    ANYWHERE_VOLUME_OPTION,
    BIND_CREATE_SOURCE,
    BIND_NONRECURSIVE,
    GenericResource,
    Mount,
    Platform,
    Port,
)
from swarm.model.states import MountType, PortProtocol, PublishMode, Writers
from swarm.model.text.durations import parse_duration_s as parse_duration_s
from swarm.model.volumes.network_shares import SHARE_TYPES, build_share_options

_SIZE_PATTERN = re.compile(r"\+?((?:\d{1,18}(?:\.\d*)?|\.\d+)(?:e[-+]?\d\d?)?)\s*([kmgtp]?)(?:i?b)?\Z", re.IGNORECASE)
_SIZE_FACTORS = {"": 1, "k": 1 << 10, "m": 1 << 20, "g": 1 << 30, "t": 1 << 40, "p": 1 << 50}


def parse_size(text: str) -> int:
    """Parse a size such as `512m`, `2g` or `64MiB` into bytes. Units are powers of 1024, and a plain number means bytes."""
    match = _SIZE_PATTERN.match(text.strip())
    if not match or float(match[1]) * _SIZE_FACTORS[match[2].lower()] >= 1 << 63:
        raise ValueError(f"{text!r} is not a size: use 512m, 2g or a number of bytes")
    return int(float(match[1]) * _SIZE_FACTORS[match[2].lower()])


def parse_swap_size(text: str) -> int | None:
    """Parse a swap size into bytes. Return None for `default`, which allows as much swap as the memory limit."""
    return None if text == "default" else parse_size(text)


def parse_cpus(text: str) -> int:
    """Parse a number of cores into nano-CPUs. `0.5` is half a core."""
    try:
        cores = float(text)
    except ValueError:
        cores = -1.0
    if not 0 <= cores < 1e9:
        raise ValueError(f"{text!r} is not a number of cores: use a value such as 0.5 or 2")
    return round(cores * 1e9)


_SUBSTITUTION = r"""\$\([^()]*\) | `[^`'"]*`"""
_WORD_PART_PATTERN = re.compile(
    rf"""(?P<blank>[ \t\r\n]+) | '(?P<single>[^']*)' | "(?P<double>(?:[^"\\]|\\.)*)" | (?P<substitution>{_SUBSTITUTION})
    | (?P<plain>(?:(?!{_SUBSTITUTION})[^ \t\r\n'"\\]|\\.)+)""",
    re.DOTALL | re.VERBOSE,
)
_ESCAPE_CHARACTERS = {"n": "\n", "t": "\t"}


def split_command(text: str) -> tuple[str, ...]:
    r"""Split a command string into arguments the way Docker Compose does.

    Unlike in a shell, a backslash in double quotes is dropped before any character, and `\\n` and `\\t` are a newline
    and a tab. A command substitution such as `$(date +%F)` is not run, but stays in one argument.
    """
    words: list[str] = []
    is_open, position = False, 0
    while position < len(text):
        part = _WORD_PART_PATTERN.match(text, position)
        if part is None:
            raise ValueError(f"{text[position:][:60]!r} has a quote that is not closed, or ends with a backslash")
        position = part.end()
        if part["blank"]:
            is_open = False
            continue
        if not is_open:
            words.append("")
        is_open = True
        words[-1] += part["single"] or re.sub(
            r"\\(.)",
            lambda match: _ESCAPE_CHARACTERS.get(match[1], match[1]),
            part["double"] or part["substitution"] or part["plain"] or "",
            flags=re.DOTALL,
        )
    return tuple(words)


def find_shell_operator(text: str) -> str:
    """Return the first unquoted, unescaped shell operator in a command, or "" if there is none."""
    bare = " ".join(re.sub(r"\\.", " ", part["plain"] or "") for part in _WORD_PART_PATTERN.finditer(text))
    match = re.search("[;&|<>]{1,2}", bare)
    return match[0] if match else ""


def parse_host_entry(text: str) -> str:
    """Parse `NAME:IP` or `NAME=IP` into a hosts entry, `NAME:IP`. An IPv6 address may be enclosed in brackets."""
    name, _, address = text.replace("=", ":", 1).partition(":")
    if not name or not address:
        raise ValueError(f"{text!r} is not NAME:IP, as in db:10.0.0.5")
    is_bracketed = address.startswith("[") and address.endswith("]")
    return f"{name}:{address[1:-1] if is_bracketed else address}"


def parse_key_value(text: str, label: str) -> tuple[str, str]:
    """Split `key=value` into its key and value. A key without `=` gets an empty value."""
    key, _, value = text.partition("=")
    if not key.strip():
        raise ValueError(f"{label} {text!r} has no name: write NAME=VALUE")
    return key.strip(), value


def parse_pairs(texts: Iterable[str], label: str) -> dict[str, str]:
    """Parse several `key=value` strings into a dict. A later value replaces an earlier one for the same key."""
    return dict(parse_key_value(text, label) for text in texts)


def parse_fields(
    parts: Iterable[str], label: str, allowed_keys: frozenset[str], aliases: Mapping[str, str] = MappingProxyType({})
) -> dict[str, str]:
    """Parse `key=value` fields. Each key must be in `allowed_keys` and must not be repeated with a different value."""
    fields: dict[str, str] = {}
    for part in parts:
        value = part.partition("=")[2].strip()
        key = aliases.get(_get_field_key(part), _get_field_key(part))
        if key not in allowed_keys:
            raise ValueError(f"{label}: unknown field {key!r}; the valid fields are {', '.join(sorted(allowed_keys))}")
        if fields.setdefault(key, value) != value:
            raise ValueError(f"{label}: {key} is given twice, with different values")
    return fields


def _get_field_key(part: str) -> str:
    return part.partition("=")[0].strip().lower()


_PORT_FIELDS = frozenset({"target", "published", "protocol", "mode", "name", "address"})
ALL_ADDRESSES = ("", "0.0.0.0", "::", "[::]")
"""The wildcard addresses, which publish a port on all addresses of its node."""


def parse_port(text: str) -> Port:
    """Parse a port: `8080:80/tcp`, `127.0.0.1:8080:80`, `80`, or `published=8080,target=80,protocol=tcp,mode=host`."""
    if "=" in text:
        values = parse_fields(text.split(","), f"port {text!r}", _PORT_FIELDS)
    else:
        numbers, _, protocol = text.partition("/")
        opening, _, target = numbers.rpartition(":")
        address, _, published = opening.rpartition(":")
        values = {"target": target, "published": published, "protocol": protocol or "tcp", "address": address}
    try:
        address = parse_port_address(values.get("address", ""))
        return Port(
            target=int(values.get("target", "")),
            published=int(values.get("published") or 0),
            protocol=PortProtocol(values.get("protocol", "tcp").lower()),
            mode=PublishMode(values.get("mode", "host").lower()),
            name=values.get("name", ""),
            address=address,
            is_mode_open=not (address or "mode" in values),
        )
    except ValueError:
        raise ValueError(
            f"port {text!r} is not valid: use [ADDRESS:]PUBLISHED:TARGET[/tcp|udp|sctp] or published=8080,target=80"
        ) from None


def parse_port_address(text: str) -> str:
    """Parse the address on which a port is published, such as `127.0.0.1` or `::1`. Return "" for all addresses."""
    return "" if text in ALL_ADDRESSES else str(ip_address(text.removeprefix("[").removesuffix("]")))


_NETWORK_SHARE_FIELDS = frozenset({"type", "source", "target", "readonly", "options", "secret", "writers"})
_MOUNT_FIELD_ALIASES = {"src": "source", "dst": "target", "destination": "target", "ro": "readonly"}
_COMMON_MOUNT_FIELDS = frozenset({"type", "source", "target", "readonly"})
_BIND_FLAGS = {"bind-nonrecursive": BIND_NONRECURSIVE, "bind-create-src": BIND_CREATE_SOURCE}
_FIELDS_BY_MOUNT_TYPE = {
    MountType.BIND: frozenset({"bind-propagation", "writers", *_BIND_FLAGS}),
    MountType.VOLUME: frozenset(
        {"volume-driver", "volume-home", "volume-nocopy", "volume-opt", "volume-label", "volume-subpath", "writers"}
    ),
    MountType.TMPFS: frozenset({"tmpfs-size", "tmpfs-mode"}),
    MountType.CLUSTER: frozenset({"volume-subpath", "writers"}),
}
VOLUME_HOME_ANY = "any"
SHARED_MEMORY_PATH = "/dev/shm"
_REPEATABLE_MOUNT_FIELDS = frozenset({"volume-opt", "volume-label"})


def make_shm_mount(size: int) -> Mount:
    """Return the tmpfs mount for a container's /dev/shm."""
    return Mount(SHARED_MEMORY_PATH, type=MountType.TMPFS, tmpfs_size_bytes=size, tmpfs_mode=0o1777)


def parse_mount(text: str) -> Mount:
    """Parse a mount: `type=bind,source=/srv,target=/data,readonly` or `type=tmpfs,target=/tmp,tmpfs-size=64m`.

    A part that contains a comma has to be quoted: `type=volume,target=/d,"volume-opt=o=addr=10.0.0.9,rw"`.
    """
    try:
        parts = next(csv.reader([text]), [])
    except csv.Error as error:
        raise ValueError(f"mount {text!r}: {error}") from None
    if any(part.strip().lower() in (f"type={kind}" for kind in SHARE_TYPES) for part in parts):
        return _parse_share_mount(text, parts)
    repeated = [part for part in parts if _get_field_key(part) in _REPEATABLE_MOUNT_FIELDS]
    values = parse_fields(
        [part for part in parts if _get_field_key(part) not in _REPEATABLE_MOUNT_FIELDS],
        f"mount {text!r}",
        _COMMON_MOUNT_FIELDS.union(*_FIELDS_BY_MOUNT_TYPE.values()),
        _MOUNT_FIELD_ALIASES,
    )
    target = values.get("target")
    if not target:
        raise ValueError(f"mount {text!r} has no target: write type=bind,source=/srv,target=/data")
    try:
        kind = MountType(values.get("type", "volume"))
    except ValueError:
        raise ValueError(
            f"mount type {values['type']!r} is not supported: use bind, volume, tmpfs, cluster, nfs or cifs"
        ) from None
    for key in (*values, *map(_get_field_key, repeated)):
        if key not in _COMMON_MOUNT_FIELDS | _FIELDS_BY_MOUNT_TYPE[kind]:
            raise ValueError(f"mount {text!r}: {key} cannot be used with type={kind}")
    mode = values.get("tmpfs-mode", "0")
    if not re.fullmatch(r"[0-7]+", mode):
        raise ValueError(f"tmpfs mode {mode!r} is not octal: write 1777")
    options = [values["bind-propagation"]] if "bind-propagation" in values else []
    options += [option for key, option in _BIND_FLAGS.items() if _parse_bool_field(values, key)]
    if values.get("volume-home", VOLUME_HOME_ANY) != VOLUME_HOME_ANY:
        raise ValueError(
            f"volume-home={values['volume-home']} is not valid: use any, or omit it to keep tasks with their data"
        )
    options += [ANYWHERE_VOLUME_OPTION] if "volume-home" in values else []
    return Mount(
        target=target,
        source=values.get("source", ""),
        type=kind,
        read_only=_parse_bool_field(values, "readonly"),
        driver=values.get("volume-driver", ""),
        driver_options=_collect_pairs(repeated, "volume-opt"),
        labels=_collect_pairs(repeated, "volume-label"),
        tmpfs_size_bytes=parse_size(values["tmpfs-size"]) if "tmpfs-size" in values else 0,
        tmpfs_mode=int(mode, 8),
        options=(*options, *(["nocopy"] if _parse_bool_field(values, "volume-nocopy") else [])),
        subpath=values.get("volume-subpath", ""),
        writers=_parse_writers(values),
    )


def _parse_writers(values: Mapping[str, str]) -> Writers:
    if values.get("writers") not in (None, Writers.ONE, Writers.MANY):
        raise ValueError(f"writers={values['writers']} is not valid: use one or many, or omit it to detect a database")
    return Writers(values.get("writers", Writers.AUTO))


def _parse_share_mount(text: str, parts: Sequence[str]) -> Mount:
    """Parse an NFS or CIFS mount, such as `type=nfs,source=nas:/export/data,target=/data,options=nfsvers=4.2`.

    Multiple options are either quoted together or given one at a time.
    """
    options = ",".join(part.partition("=")[2] for part in parts if _get_field_key(part) == "options")
    rest = [part for part in parts if _get_field_key(part) != "options"]
    values = parse_fields(rest, f"mount {text!r}", _NETWORK_SHARE_FIELDS, _MOUNT_FIELD_ALIASES)
    if not values.get("target"):
        raise ValueError(f"mount {text!r} has no target: write type=nfs,source=nas:/export/data,target=/data")
    try:
        share_options = build_share_options(
            values["type"].lower(), values.get("source", ""), options, values.get("secret", "")
        )
    except ValueError as error:
        raise ValueError(f"mount {text!r}: {error}") from None
    return Mount(
        target=values["target"],
        read_only=_parse_bool_field(values, "readonly"),
        driver_options=share_options,
        writers=_parse_writers(values),
    )


def _collect_pairs(parts: Iterable[str], field: str) -> dict[str, str]:
    """Return the `NAME=VALUE` pairs of all parts that have the form `field=NAME=VALUE`."""
    return dict(parse_key_value(part.partition("=")[2], field) for part in parts if _get_field_key(part) == field)


_BOOLEANS_BY_TEXT = {"": True, "1": True, "true": True, "0": False, "false": False}


def _parse_bool_field(values: Mapping[str, str], key: str) -> bool:
    """Return True if a boolean field is set, as in `readonly` or `readonly=true`."""
    value = values.get(key, "false").lower()
    if value not in _BOOLEANS_BY_TEXT:
        raise ValueError(f"{key}={value} is neither true nor false")
    return _BOOLEANS_BY_TEXT[value]


_SECURITY_OPTION_PATTERN = re.compile(r"(no-new-privileges|apparmor|seccomp|label)(?:[=:](.+))?", re.DOTALL)
_SECCOMP_KEYWORDS = ("unconfined", "builtin")


def _reject_profile_path(path: str) -> str:
    raise ValueError(f'seccomp={path}: pass the profile itself, as in "seccomp=$(cat {path})"')


def parse_security_option(text: str, read_profile: Callable[[str], str] = _reject_profile_path) -> str:
    """Convert a security option such as `no-new-privileges` or `apparmor:web` to the engine's `NAME=VALUE` form.

    `read_profile` returns the content of a seccomp profile.
    """
    match = _SECURITY_OPTION_PATTERN.fullmatch(text.strip())
    name, value = match.groups() if match else ("", None)
    if name == "no-new-privileges":
        value = (value or "true").lower()
    if not value or (name == "no-new-privileges" and value not in ("true", "false")):
        raise ValueError(
            f"{text!r} is not a security option: write no-new-privileges, apparmor=PROFILE, seccomp=unconfined or label=disable"
        )
    if name == "seccomp" and value not in _SECCOMP_KEYWORDS:
        profile = value if value.startswith("{") else read_profile(value)
        try:
            value = json.dumps(json.loads(profile), separators=(",", ":"))
        except ValueError as error:
            raise ValueError(f"{text[:60]!r} is not a seccomp profile in JSON: {error}") from None
    return f"{name}={value}"


def parse_device(text: str) -> str:
    """Parse `PATH[:PATH_IN_CONTAINER][:PERMISSIONS]` or a CDI name into the canonical form used in specs."""
    if is_cdi_name(text):
        return text
    source, *rest = text.split(":")
    permissions = rest.pop() if rest and not rest[-1].startswith("/") else "rwm"
    target = rest.pop() if rest else source
    if rest or not source.startswith("/") or not permissions or set(permissions) - set("rwm"):
        raise ValueError(
            f"{text!r} is not a device: write PATH[:PATH_IN_CONTAINER][:rwm], as in /dev/ttyUSB0, "
            "or a CDI name, as in nvidia.com/gpu=all"
        )
    return f"{source}:{target}:{permissions}"


def get_device_target(device: str) -> str:
    """Return a device's path in the container. A later device replaces an earlier one with the same path.
    A CDI device is identified by its name.
    """
    return device if is_cdi_name(device) else device.split(":")[1]


def get_security_option_key(option: str) -> str:
    """Return the key that identifies a security option. A later option replaces an earlier option with the same key.
    Label options never replace each other.
    """
    return option if option.startswith("label=") else option.partition("=")[0]


def parse_generic_resource(text: str) -> GenericResource:
    """Parse a generic resource such as `gpu=2`."""
    kind, _, amount = text.partition("=")
    if not kind or not amount.isdigit():
        raise ValueError(f"generic resource {text!r} is not KIND=AMOUNT, as in gpu=2")
    return GenericResource(kind=kind, amount=int(amount))


def parse_placement_preference(text: str) -> str:
    """Return the label of a placement preference such as `spread=node.labels.zone`."""
    kind, _, label = text.partition("=")
    if kind.strip() != "spread" or not label.strip():
        raise ValueError(f"placement preference {text!r} is not valid: write spread=node.labels.zone")
    return label.strip()


def parse_platform(text: str) -> Platform:
    """Parse an operating system and architecture, such as `linux/amd64`."""
    os, slash, architecture = text.partition("/")
    if not slash:
        raise ValueError(f"platform {text!r} is not OS/ARCHITECTURE: write linux/amd64")
    return Platform(architecture=architecture, os=os)
