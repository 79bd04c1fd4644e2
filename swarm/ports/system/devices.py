"""Discovers this host's GPUs and the devices that services request by name."""

from __future__ import annotations

import json
import re
import subprocess
from collections.abc import Iterable, Iterator
from glob import glob
from pathlib import Path
from typing import Any

import yaml

from swarm.ports.network.tools import find_tool

CDI_DIRECTORIES = ("/etc/cdi", "/var/run/cdi")
"""The directories of Container Device Interface (CDI) specs. Each file lists one vendor's devices."""
NVIDIA_SMI_TIMEOUT_S = 10.0
"""Seconds to wait for `nvidia-smi`. The first query to a driver can take several seconds."""
_GPU_UUID_PATTERN = re.compile(r"\(UUID: (GPU-[0-9a-fA-F-]+)\)")
_DEVICE_GLOBS = ("/dev/ttyUSB*", "/dev/ttyACM*", "/dev/dri", "/dev/dri/*", "/dev/kvm")


def find_devices() -> tuple[str, ...]:
    """Return the sorted paths of this host's optional devices: USB serial ports, graphics devices and KVM."""
    return tuple(sorted({path for pattern in _DEVICE_GLOBS for path in glob(pattern)}))


def find_gpus() -> tuple[str, ...]:
    """Return the names of this host's GPUs, in a form that the container engine accepts. This call blocks.

    The first available kind of name is used: `GPU-...` UUIDs from the NVIDIA driver, then CDI names such as
    `nvidia.com/gpu=0`, then the devices in /dev/dri.
    """
    return _query_nvidia_smi() or tuple(_find_cdi_gpus(CDI_DIRECTORIES)) or tuple(sorted(glob("/dev/dri/renderD*")))


def _query_nvidia_smi() -> tuple[str, ...]:
    program = find_tool("nvidia-smi")
    if program is None:
        return ()
    try:
        done = subprocess.run(
            [program, "-L"], capture_output=True, text=True, timeout=NVIDIA_SMI_TIMEOUT_S, check=False
        )
    except (OSError, subprocess.TimeoutExpired):
        return ()
    return parse_nvidia_smi(done.stdout)


def parse_nvidia_smi(text: str) -> tuple[str, ...]:
    """Return the GPU UUIDs in the output of `nvidia-smi -L`."""
    return tuple(_GPU_UUID_PATTERN.findall(text))


def _find_cdi_gpus(directories: Iterable[str]) -> Iterator[str]:
    for directory in directories:
        for path in sorted(Path(directory).glob("*")):
            if path.suffix in (".json", ".yaml", ".yml"):
                try:
                    text = path.read_text()
                    yield from parse_cdi_gpus(json.loads(text) if path.suffix == ".json" else yaml.safe_load(text))
                except (OSError, ValueError, yaml.YAMLError):
                    continue  # engines skip such a file too


def parse_cdi_gpus(cdi_spec: Any) -> Iterator[str]:
    """Yield the numbered GPUs in a CDI spec, skipping the entry that stands for all of them."""
    kind = cdi_spec.get("kind") if isinstance(cdi_spec, dict) else None
    if isinstance(kind, str) and kind.endswith("/gpu"):
        for device in cdi_spec.get("devices") or ():
            name = str(device.get("name", "")) if isinstance(device, dict) else ""
            if name.isdecimal():
                yield f"{kind}={name}"
