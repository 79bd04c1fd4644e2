"""Discovers this host's GPUs, its CDI devices, and the devices that services request by path.

Each GPU is listed once, under one name. For each vendor, the first source that lists any GPU is used: `nvidia-smi`, then
the numbered GPUs in the specs of the Container Device Interface (CDI), then the render nodes in /dev/dri. The render node
of an NVIDIA card is never listed, because it is useless without the driver's libraries.
"""

from __future__ import annotations

import json
import re
import subprocess
import threading
from collections.abc import Iterable, Iterator, Sequence
from functools import lru_cache
from glob import glob
from pathlib import Path
from typing import Any

import yaml

from swarm.classes import frozen
from swarm.model.gpus import (
    AMD,
    INTEL,
    NVIDIA,
    OTHER_VENDOR,
    VENDORS,
    infer_vendor,
    is_cdi_gpu,
    is_cdi_name,
    sort_vendors,
)
from swarm.model.specs import Gpu
from swarm.ports.network.tools import find_tool

CDI_DIRECTORIES = ("/etc/cdi", "/var/run/cdi")
"""The default directories of CDI specs. Each file lists one vendor's devices."""
CDI_NAMES_BYTES_MAX = 12 * 1024
"""The size limit for the CDI names in a node's description. It holds eight GPUs with seven MIG instances each."""
NVIDIA_SMI_TIMEOUT_S = 10.0
"""Seconds to wait for `nvidia-smi`. The first query to a driver can take several seconds."""
NVIDIA_SMI_ATTEMPTS_MAX = 3
"""The number of scans that run `nvidia-smi` if it keeps timing out. A busy host may be slow once, and a hung driver forever."""
_NVIDIA_TOOLKIT_PROGRAMS = ("nvidia-container-runtime-hook", "nvidia-cdi-hook")
"""The programs whose presence makes the engine offer its `nvidia` driver."""
_PCI_VENDORS = {"0x10de": NVIDIA, "0x1002": AMD, "0x8086": INTEL}
_ROCM_DEVICE = "/dev/kfd"
"""The compute interface that all AMD GPUs share. A process can use only those GPUs whose render nodes it can open."""
_GPU_UUID_PATTERN = re.compile(r"\(UUID: (GPU-[0-9a-fA-F-]+)\)")
_DEVICE_GLOBS = ("/dev/ttyUSB*", "/dev/ttyACM*", "/dev/dri", "/dev/dri/*", "/dev/kvm")


@frozen
class HostDevices:
    """The GPUs and CDI devices of a host. The fields correspond to those of `NodeDescription`."""

    gpus: tuple[Gpu, ...]
    gpu_vendors: tuple[str, ...]
    cdi_names: tuple[str, ...]


class DeviceScanner:
    """A scanner for the GPUs and CDI devices of the host whose file system is at `root`."""

    def __init__(self, root: Path = Path("/")) -> None:
        self._root = root
        self._lock = threading.Lock()
        self._nvidia_uuids: tuple[str, ...] | None = None
        """The result of `nvidia-smi`, which runs only once because it is slow and wakes the GPUs."""
        self._nvidia_attempts_left = NVIDIA_SMI_ATTEMPTS_MAX

    def scan(self, cdi_directories: Iterable[str], engine_cdi_names: Iterable[str] = ()) -> HostDevices:
        """Return the host's devices. This call blocks.

        `cdi_directories` holds the engine's CDI spec directories, and is empty if the engine has CDI turned off.
        `engine_cdi_names` holds the CDI devices that the engine reports itself, as recent versions do.
        """
        # The caller may time out and try again while an earlier call is still waiting for `nvidia-smi`.
        with self._lock:
            if self._nvidia_uuids is None and self._nvidia_attempts_left:
                self._nvidia_attempts_left -= 1
                self._nvidia_uuids = _query_nvidia_smi()
        cdi_names = _limit_cdi_names({*_find_cdi_names(cdi_directories), *filter(is_cdi_name, engine_cdi_names)})
        render_nodes = list(self._find_render_nodes())
        sources = (
            [Gpu(uuid, NVIDIA) for uuid in self._nvidia_uuids or ()],
            [Gpu(name, infer_vendor(name)) for name in cdi_names if _is_numbered_gpu(name)],
            [gpu for gpu in render_nodes if gpu.vendor != NVIDIA],
        )
        gpus = tuple(gpu for vendor in VENDORS for gpu in _pick_first_source(sources, vendor))
        vendors = {gpu.vendor for gpu in (*gpus, *render_nodes)}
        if any(map(find_tool, _NVIDIA_TOOLKIT_PROGRAMS)):
            vendors.add(NVIDIA)
        return HostDevices(gpus, sort_vendors(vendors), cdi_names)

    def _find_render_nodes(self) -> Iterator[Gpu]:
        for node in sorted(self._root.glob("dev/dri/renderD*")):
            try:
                pci_vendor = (self._root / "sys/class/drm" / node.name / "device/vendor").read_text().strip()
            except OSError:
                pci_vendor = ""  # not a PCI device, as on most ARM boards
            vendor, path = _PCI_VENDORS.get(pci_vendor, OTHER_VENDOR), f"/dev/dri/{node.name}"
            groups = {file: self._read_group(file) for file in ((path, _ROCM_DEVICE) if vendor == AMD else (path,))}
            if groups[path] is not None:
                files = tuple(file for file, group in groups.items() if group is not None)
                # Group 0 is left out: it would give the container access to much more than the GPU.
                yield Gpu(path, vendor, files, tuple(sorted({group for group in groups.values() if group})))

    def _read_group(self, path: str) -> int | None:
        """Return the ID of the group that owns a file, or None if the file does not exist."""
        try:
            return (self._root / path.lstrip("/")).stat().st_gid
        except OSError:
            return None


def _pick_first_source(sources: Iterable[Sequence[Gpu]], vendor: str) -> list[Gpu]:
    return next(filter(None, ([gpu for gpu in source if gpu.vendor == vendor] for source in sources)), [])


def find_devices() -> tuple[str, ...]:
    """Return the sorted paths of this host's optional devices: USB serial ports, graphics devices and KVM."""
    return tuple(sorted({path for pattern in _DEVICE_GLOBS for path in glob(pattern)}))


def _query_nvidia_smi() -> tuple[str, ...] | None:
    """Return the UUIDs of the NVIDIA GPUs, or None if `nvidia-smi` timed out."""
    program = find_tool("nvidia-smi")
    if program is None:
        return ()
    try:
        done = subprocess.run(
            [program, "-L"], capture_output=True, text=True, timeout=NVIDIA_SMI_TIMEOUT_S, check=False
        )
    except subprocess.TimeoutExpired:
        return None
    except OSError:
        return ()
    return parse_nvidia_smi(done.stdout)


def parse_nvidia_smi(text: str) -> tuple[str, ...]:
    """Return the GPU UUIDs in the output of `nvidia-smi -L`."""
    return tuple(_GPU_UUID_PATTERN.findall(text))


def _find_cdi_names(directories: Iterable[str]) -> Iterator[str]:
    for directory in directories:
        for path in Path(directory).glob("*"):
            if path.suffix in (".json", ".yaml"):
                try:
                    yield from _parse_cdi_file(path.read_text(), path.suffix)
                except (OSError, ValueError, yaml.YAMLError):
                    continue  # engines skip such a file too


@lru_cache(maxsize=16)
def _parse_cdi_file(text: str, suffix: str) -> tuple[str, ...]:
    """Return the device names in a CDI spec file. The result is cached, since a node rescans every 20 seconds."""
    return tuple(_iter_cdi_names(json.loads(text) if suffix == ".json" else yaml.safe_load(text)))


def _iter_cdi_names(cdi_spec: Any) -> Iterator[str]:
    devices = cdi_spec.get("devices") if isinstance(cdi_spec, dict) else None
    for device in devices if isinstance(devices, list) else ():
        if isinstance(device, dict) and is_cdi_name(name := f"{cdi_spec.get('kind')}={device.get('name', '')}"):
            yield name


def _limit_cdi_names(names: Iterable[str]) -> tuple[str, ...]:
    """Return as many names as fit into `CDI_NAMES_BYTES_MAX`, shortest first, which keeps numbered GPUs in order."""
    kept: list[str] = []
    size_bytes = 0
    for name in sorted(names, key=lambda name: (len(name), name)):
        size_bytes += len(name)
        if size_bytes > CDI_NAMES_BYTES_MAX:
            break
        kept.append(name)
    return tuple(kept)


def _is_numbered_gpu(cdi_name: str) -> bool:
    """Return True for a name such as `nvidia.com/gpu=0`. Other names, such as `all` or a UUID, are aliases of those."""
    return is_cdi_gpu(cdi_name) and cdi_name.partition("=")[2].isdecimal()


def parse_cdi_gpus(cdi_spec: Any) -> Iterator[str]:
    """Yield the numbered GPUs in a CDI spec, skipping the entry that stands for all of them."""
    return filter(_is_numbered_gpu, _iter_cdi_names(cdi_spec))
