"""Tests GPU discovery from the output of vendor tools and from CDI files."""

from __future__ import annotations

from swarm.ports.system.devices import find_devices, parse_cdi_gpus, parse_nvidia_smi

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
