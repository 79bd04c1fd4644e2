"""Reads how full the kernel's tables are, and the settings that packets between containers need. Linux only.

Everything is a short file in /proc. The one long file, the list of connections, is read only when there are many.
"""

from __future__ import annotations

import ctypes
import os
import resource
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from swarm.model.addresses.published_ports import DEVICE, TUNNEL_DEVICES
from swarm.plan.doctor.facts import KernelSetting, KernelTable, TableName

SPARE_WATCHERS = 4
"""Watchers of files that are made and removed on trial, since the kernel does not tell how many a user has."""
_WATCHER_CLOSED_AT_EXEC = 0o2000000
MANY_CONNECTIONS = 0.5
"""Connections as a share of the ports for clients. With fewer, the ports cannot be used up, and are not counted."""
CONNECTIONS_BYTES_MAX = 16 << 20
"""Read of each list of connections: 100,000 of them."""
_LISTENS = ":0000"
"""The other end of a socket that has none."""
_FORWARDED = ("net/ipv4/ip_forward", "1")
_STRICT, _LOOSE = "1", "2"
"""Of `rp_filter`. Strictly, packets that come from another way than their answer takes are dropped."""


def kernel_tables(root: Path = Path("/proc")) -> tuple[KernelTable, ...]:
    """All tables whose size the system tells. Watchers are among them only if there are hardly any left."""
    found: list[KernelTable] = []
    for measured in (_connections, _neighbours, _files, _threads, _watchers, _client_ports):
        with suppress(ValueError, LookupError):  # what cannot be read is not judged
            found += measured(root)
    return tuple(table for table in found if table.limit > 0)


def _connections(root: Path) -> Iterator[KernelTable]:
    tracked = root / "sys/net/netfilter"
    yield KernelTable(
        TableName.CONNECTIONS, _number(tracked / "nf_conntrack_count"), _number(tracked / "nf_conntrack_max")
    )


def _files(root: Path) -> Iterator[KernelTable]:
    own = _entries(root / "self/fd")
    yield KernelTable(TableName.DAEMON_FILES, own, resource.getrlimit(resource.RLIMIT_NOFILE)[0])
    used, _, limit = map(int, _words(root / "sys/fs/file-nr"))
    yield KernelTable(TableName.FILES, used, limit)


def _threads(root: Path) -> Iterator[KernelTable]:
    threads = int(_words(root / "loadavg")[3].partition("/")[2])
    yield KernelTable(TableName.PROCESSES, threads, _number(root / "sys/kernel/pid_max"))
    yield KernelTable(TableName.THREADS, threads, _number(root / "sys/kernel/threads-max"))


def _neighbours(root: Path) -> Iterator[KernelTable]:
    """Entries that count towards the limit: permanent ones do not."""
    lines = _text(root / "net/stat/arp_cache").splitlines()
    total = int(lines[1].split()[0], 16) if len(lines) > 1 else 0
    permanent = sum(1 for line in _text(root / "net/arp").splitlines()[1:] if int(line.split()[2], 16) & 4)
    yield KernelTable(
        TableName.NEIGHBOURS, max(0, total - permanent), _number(root / "sys/net/ipv4/neigh/default/gc_thresh3")
    )


def _watchers(root: Path) -> Iterator[KernelTable]:
    spare = _spare_watchers()
    if spare < SPARE_WATCHERS:
        watchers = _number(root / "sys/fs/inotify/max_user_instances")
        yield KernelTable(TableName.WATCHERS, watchers - spare, watchers)


def _spare_watchers() -> int:
    """How many more this user can have, up to `SPARE_WATCHERS`."""
    system, made = ctypes.CDLL(None, use_errno=True), list[int]()
    with suppress(AttributeError):
        while len(made) < SPARE_WATCHERS and (descriptor := system.inotify_init1(_WATCHER_CLOSED_AT_EXEC)) >= 0:
            made.append(descriptor)
    for descriptor in made:
        os.close(descriptor)
    return len(made)


def _client_ports(root: Path) -> Iterator[KernelTable]:
    """The ports that connections to one address have. A port can be used once for each address."""
    first, last = map(int, _words(root / "sys/net/ipv4/ip_local_port_range"))
    limit = last - first + 1
    lines = [line.split() for name in ("net/sockstat", "net/sockstat6") for line in _text(root / name).splitlines()]
    counts = [dict(zip(words[1::2], words[2::2], strict=False)) for words in lines if words[0] in ("TCP:", "TCP6:")]
    open_ = sum(int(each.get("inuse", 0)) + int(each.get("tw", 0)) for each in counts)
    used: Counter[str] = Counter()
    for name in ("net/tcp", "net/tcp6") if open_ >= MANY_CONNECTIONS * limit else ():
        for line in _text(root / name, CONNECTIONS_BYTES_MAX).splitlines()[1:]:
            _, own, other, *_ = line.split(maxsplit=3)
            if first <= int(own.rpartition(":")[2], 16) <= last:
                used[other] += not other.endswith(_LISTENS)
    yield KernelTable(TableName.CLIENT_PORTS, max(used.values(), default=0), limit)


def has_mesh(root: Path = Path("/proc")) -> bool:
    """Whether the device for published ports exists."""
    return (root / "sys/net/ipv4/conf" / DEVICE).is_dir()


def joined_networks(root: Path = Path("/proc")) -> tuple[int, ...]:
    """The numbers of the networks that have a device to other nodes."""
    names = [path.name for path in (root / "sys/net/ipv4/conf").glob("swarm[46]-*")]
    return tuple(sorted(int(number) for number in (name[7:] for name in names) if number.isdecimal()))


def wrong_settings(root: Path = Path("/proc")) -> tuple[KernelSetting, ...]:
    """The settings that keep packets of networks and published ports from passing. None without such devices."""
    devices = [path.name for path in (root / "sys/net/ipv4/conf").glob("swarm*")]
    found = []
    name, wanted = _FORWARDED
    if any(device not in TUNNEL_DEVICES for device in devices) and (value := _line(root / "sys" / name)) not in (
        "",
        wanted,
    ):
        found.append(KernelSetting(name.replace("/", "."), value, wanted))
    for device in devices:
        if device in (DEVICE, *TUNNEL_DEVICES):
            values = [_line(root / f"sys/net/ipv4/conf/{which}/rp_filter") for which in ("all", device)]
            if max(values) == _STRICT:  # the kernel uses the higher one
                found.append(KernelSetting(f"net.ipv4.conf.{device}.rp_filter", _STRICT, _LOOSE))
    return tuple(found)


def _entries(directory: Path) -> int:
    return len(os.listdir(directory)) if directory.is_dir() else 0


def _line(path: Path) -> str:
    return _text(path).strip()


def _number(path: Path) -> int:
    text = _line(path)
    return int(text) if text.isdecimal() else 0


def _words(path: Path) -> list[str]:
    return _text(path).split()


def _text(path: Path, bytes_max: int = 1 << 20) -> str:
    """The beginning of a file, up to the last whole line; empty if it cannot be read."""
    try:
        with path.open("rb") as file:
            data = file.read(bytes_max)
    except OSError:
        return ""
    return (data if len(data) < bytes_max else data[: data.rfind(b"\n")]).decode("utf-8", "replace")
