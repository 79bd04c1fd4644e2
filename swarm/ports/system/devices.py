"""Finds this machine's GPUs and the devices that services ask for by name."""

from __future__ import annotations

import json
import re
import subprocess
from collections.abc import Iterable, Iterator
from glob import glob
from pathlib import Path
from typing import Any

import yaml

from swarm.ports.network.tools import path_of

CDI_DIRECTORIES = ("/etc/cdi", "/var/run/cdi")
"""Those of the Container Device Interface: each file lists a maker's devices."""
ANSWER_S = 10.0
"""The first question to a driver takes seconds."""
_UUID = re.compile(r"\(UUID: (GPU-[0-9a-fA-F-]+)\)")
_DEVICES = ("/dev/ttyUSB*", "/dev/ttyACM*", "/dev/dri", "/dev/dri/*", "/dev/kvm")


def found_devices() -> tuple[str, ...]:
    """The devices whose presence differs between machines, sorted."""
    return tuple(sorted({path for pattern in _DEVICES for path in glob(pattern)}))


def found_gpus() -> tuple[str, ...]:
    """The GPUs by the names that an engine takes: `GPU-...` of NVIDIA's driver, or `nvidia.com/gpu=0` of the Container Device
    Interface, or else the devices in /dev/dri. Blocks."""
    return _by_driver() or tuple(_in_cdi_files(CDI_DIRECTORIES)) or tuple(sorted(glob("/dev/dri/renderD*")))


def _by_driver() -> tuple[str, ...]:
    program = path_of("nvidia-smi")
    if program is None:
        return ()
    try:
        done = subprocess.run([program, "-L"], capture_output=True, text=True, timeout=ANSWER_S, check=False)
    except (OSError, subprocess.TimeoutExpired):
        return ()
    return gpus_listed(done.stdout)


def gpus_listed(text: str) -> tuple[str, ...]:
    """The GPUs in the output of `nvidia-smi -L`."""
    return tuple(_UUID.findall(text))


def _in_cdi_files(directories: Iterable[str]) -> Iterator[str]:
    for directory in directories:
        for path in sorted(Path(directory).glob("*")):
            if path.suffix in (".json", ".yaml", ".yml"):
                try:
                    text = path.read_text()
                    yield from gpus_described(json.loads(text) if path.suffix == ".json" else yaml.safe_load(text))
                except (OSError, ValueError, yaml.YAMLError):
                    continue  # engines pass over such a file, too


def gpus_described(described: Any) -> Iterator[str]:
    """The GPUs in a file of the Container Device Interface, without the name for all of them."""
    kind = described.get("kind") if isinstance(described, dict) else None
    if isinstance(kind, str) and kind.endswith("/gpu"):
        for device in described.get("devices") or ():
            name = str(device.get("name", "")) if isinstance(device, dict) else ""
            if name.isdecimal():
                yield f"{kind}={name}"
