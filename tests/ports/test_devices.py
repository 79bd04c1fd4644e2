"""Tests GPU discovery from the output of vendor tools, CDI files and sysfs."""

from __future__ import annotations

import json
import os
from pathlib import Path

import pytest

from swarm.model.specs import Gpu
from swarm.ports.system import devices as discovery
from swarm.ports.system.devices import (
    CDI_NAMES_BYTES_MAX,
    DeviceScanner,
    find_devices,
    parse_cdi_gpus,
    parse_nvidia_smi,
)

LISTED = """\
GPU 0: NVIDIA A100-SXM4-40GB (UUID: GPU-5fd4f087-86f3-7a43-b711-4771313afc50)
  MIG 1g.5gb      Device  0: (UUID: MIG-c6d4f1ef-42e4-5de3-91c7-45d71c87eb3f)
GPU 1: NVIDIA A100-SXM4-40GB (UUID: GPU-0f9ea8f2-3b8c-0b5e-1c51-0f6c0e4f1c2d)
"""


def test_gpus_are_parsed_from_nvidia_smi_output() -> None:
    assert parse_nvidia_smi(LISTED) == (
        "GPU-5fd4f087-86f3-7a43-b711-4771313afc50",
        "GPU-0f9ea8f2-3b8c-0b5e-1c51-0f6c0e4f1c2d",
    )
    assert parse_nvidia_smi("NVIDIA-SMI has failed because it couldn't communicate with the NVIDIA driver.") == ()


def test_gpus_are_parsed_from_cdi_spec() -> None:
    devices = [{"name": "0"}, {"name": "1"}, {"name": "all"}, {"name": "GPU-5fd4f087"}, "broken"]
    assert list(parse_cdi_gpus({"cdiVersion": "0.5.0", "kind": "nvidia.com/gpu", "devices": devices})) == [
        "nvidia.com/gpu=0",
        "nvidia.com/gpu=1",
    ]
    for other in ({"kind": "vendor.com/nic", "devices": devices}, {"kind": "nvidia.com/gpu"}, [], None, "text"):
        assert list(parse_cdi_gpus(other)) == []


def test_devices_are_sorted() -> None:
    assert list(find_devices()) == sorted(find_devices())


@pytest.fixture
def root(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return the file system of a host with Intel, NVIDIA, AMD and non-PCI graphics. Its programs are in `bin`."""
    for number, vendor in enumerate(("0x8086", "0x10de", "0x1002", ""), start=128):
        write(tmp_path / f"dev/dri/renderD{number}", "")
        if vendor:
            write(tmp_path / f"sys/class/drm/renderD{number}/device/vendor", f"{vendor}\n")
    write(tmp_path / "dev/kfd", "")
    monkeypatch.setattr(discovery, "find_tool", lambda name: next(map(str, tmp_path.glob(f"bin/{name}")), None))
    return tmp_path


def write(path: Path, text: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    path.chmod(0o755)


def write_cdi_spec(root: Path, kind: str, *names: str) -> None:
    spec = {"kind": kind, "devices": [{"name": name} for name in names]}
    write(root / "cdi" / f"{kind.replace('/', '-')}.json", json.dumps(spec))


def test_render_nodes_get_their_vendor_files_and_groups(root: Path) -> None:
    group = os.getgid() or 105
    for path in ("dev/dri/renderD128", "dev/kfd"):
        os.chown(root / path, -1, group)
    found = DeviceScanner(root).scan(())
    assert found.gpus[:2] == (
        Gpu("/dev/dri/renderD130", "amd", ("/dev/dri/renderD130", "/dev/kfd"), (group,)),
        Gpu("/dev/dri/renderD128", "intel", ("/dev/dri/renderD128",), (group,)),
    )
    assert [(gpu.name, gpu.vendor) for gpu in found.gpus[2:]] == [("/dev/dri/renderD131", "other")]
    assert found.gpu_vendors == ("nvidia", "amd", "intel", "other")


def test_gpu_with_several_names_is_listed_once(root: Path) -> None:
    write(root / "bin/nvidia-smi", "#!/bin/sh\necho 'GPU 0: T4 (UUID: GPU-5fd4)'\n")
    write_cdi_spec(root, "nvidia.com/gpu", "0", "all")
    write_cdi_spec(root, "amd.com/gpu", "0", "all")
    write(root / "cdi/broken.yaml", "{")
    found = DeviceScanner(root).scan([str(root / "cdi")], ["a.com/npu=0"])
    assert [gpu.name for gpu in found.gpus] == [
        "GPU-5fd4",
        "amd.com/gpu=0",
        "/dev/dri/renderD128",
        "/dev/dri/renderD131",
    ]
    assert set(found.cdi_names) == {
        "a.com/npu=0",
        "amd.com/gpu=0",
        "amd.com/gpu=all",
        "nvidia.com/gpu=0",
        "nvidia.com/gpu=all",
    }


def test_nvidia_toolkit_counts_as_a_vendor_without_a_listed_gpu(root: Path) -> None:
    (root / "dev/dri/renderD129").unlink()
    assert "nvidia" not in DeviceScanner(root).scan(()).gpu_vendors
    write(root / "bin/nvidia-container-runtime-hook", "")
    assert "nvidia" in DeviceScanner(root).scan(()).gpu_vendors


def test_cdi_names_are_limited_in_size(root: Path) -> None:
    write_cdi_spec(root, "a.com/nic", *(f"port{number}" for number in range(5000)))
    assert 0 < len("".join(DeviceScanner(root).scan([str(root / "cdi")]).cdi_names)) <= CDI_NAMES_BYTES_MAX
