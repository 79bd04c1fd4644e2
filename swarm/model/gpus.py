"""Describes GPU requests, and matches them against the GPUs that a node reports. Pure.

A node advertises all its GPUs as named items of one generic resource, `gpu`, so each GPU is reserved in one place only.
The vendor of each item is in `NodeDescription.gpus`. A request is only ever satisfied by GPUs of one vendor. A resource
kind for each vendor was rejected, because it would invalidate the reservations that running tasks hold.

The scheduler and the Docker executor both use this module, so they agree on what a name or an index refers to.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator

from swarm.classes import frozen
from swarm.model.cdi import CDI_NAME_PATTERN
from swarm.model.cdi import is_cdi_name as is_cdi_name
from swarm.model.specs import Gpu, Isolation, NodeDescription
from swarm.model.text.quote import quote_input

GPU_RESOURCE_KIND = "gpu"
"""The generic resource kind under which nodes advertise their GPUs."""
NVIDIA, AMD, INTEL, OTHER_VENDOR = "nvidia", "amd", "intel", "other"
VENDORS = (NVIDIA, AMD, INTEL, OTHER_VENDOR)
"""The GPU vendors, in order of preference for a request that names none. Such a request usually comes from a CUDA image."""
CDI_DRIVER = "cdi"
"""The engine's driver for devices of the Container Device Interface (CDI)."""
NVIDIA_CAPABILITIES = ("compat32", "compute", "display", "graphics", "utility", "video")
"""The capabilities that the engine turns into `NVIDIA_DRIVER_CAPABILITIES` (moby, `daemon/devices_nvidia_linux.go`)."""
RENDER_NODE_PREFIX = "/dev/dri/renderD"

_VENDOR_LABELS = {NVIDIA: "NVIDIA ", AMD: "AMD ", INTEL: "Intel ", OTHER_VENDOR: "other "}
_GPUS_PATTERN = re.compile(r"all|[1-9][0-9]{0,3}|device=[a-zA-Z0-9_.:/=,-]+")
_NVIDIA_UUID_PATTERN = re.compile(r"GPU-[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}")
_INDEX_PATTERN = re.compile(r"[0-9]{1,4}")


# --- names ---------------------------------------------------------------------------------------------------------
def is_cdi_gpu(text: str) -> bool:
    """Return True if the text is the CDI name of a GPU, such as `nvidia.com/gpu=all`."""
    match = CDI_NAME_PATTERN.fullmatch(text)
    return match is not None and match[2] == "gpu"


def infer_vendor(name: str) -> str:
    """Return the vendor that a GPU's name reveals, or an empty string if it reveals none, as with a path or an index."""
    if match := CDI_NAME_PATTERN.fullmatch(name):
        return {"nvidia.com": NVIDIA, "amd.com": AMD, "intel.com": INTEL}.get(match[1], OTHER_VENDOR)
    return NVIDIA if name.startswith(("GPU-", "MIG-")) else ""


def format_gpu_kind(vendor: str) -> str:
    """Return the noun for a GPU of the vendor, such as `NVIDIA GPU`, or just `GPU` if the vendor is empty or unknown."""
    return f"{_VENDOR_LABELS.get(vendor, '')}GPU"


def sort_vendors(vendors: Collection[str]) -> tuple[str, ...]:
    """Return the known vendors among `vendors` in order of preference."""
    return tuple(vendor for vendor in VENDORS if vendor in vendors)


# --- requests ------------------------------------------------------------------------------------------------------
def list_device_ids(isolation: Isolation) -> tuple[str, ...]:
    """Return the IDs of the GPUs that a container requests by name or index."""
    kind, _, ids = isolation.gpus.partition("=")
    return tuple(ids.split(",")) if kind == "device" else ()


def find_requested_vendor(isolation: Isolation) -> str:
    """Return the vendor that a container's settings name or imply, or an empty string if they leave it open."""
    if isolation.gpu_driver in VENDORS:
        return isolation.gpu_driver
    if isolation.gpu_capabilities or isolation.runtime == NVIDIA:
        return NVIDIA
    return next(filter(None, map(infer_vendor, list_device_ids(isolation))), "")


def format_gpu_request(isolation: Isolation) -> str:
    """Format a container's GPU request as the value of `--gpus`. Return an empty string if there is none."""
    driver = f"driver={isolation.gpu_driver}" if isolation.gpu_driver else ""
    capabilities = f"capabilities={','.join(isolation.gpu_capabilities)}" if isolation.gpu_capabilities else ""
    return ",".join(filter(None, (isolation.gpus, driver, capabilities)))


def find_gpu_problems(isolation: Isolation) -> Iterator[str]:
    """Yield a message for each invalid GPU setting of a container."""
    driver, capabilities, ids = isolation.gpu_driver, isolation.gpu_capabilities, list_device_ids(isolation)
    if isolation.gpus and not _GPUS_PATTERN.fullmatch(isolation.gpus):
        yield f"invalid GPU request {quote_input(isolation.gpus)}: expected `all`, a number, or `device=ID,ID`"
    if not isolation.gpus and (driver or capabilities):
        yield "a GPU driver or capability needs a GPU request: `all`, a number, or `device=ID,ID`"
    if driver not in ("", CDI_DRIVER, *VENDORS):
        yield f"unknown GPU driver {quote_input(driver)}: use {', '.join(VENDORS)} or {CDI_DRIVER}"
    if driver == CDI_DRIVER and not (ids and all(map(is_cdi_gpu, ids))):
        yield "the GPU driver cdi needs the CDI names of GPUs, such as nvidia.com/gpu=all; add other devices with --device"
    if unknown := [name for name in capabilities if name not in NVIDIA_CAPABILITIES]:
        yield f"unknown GPU capability {quote_input(unknown[0])}: use {', '.join(NVIDIA_CAPABILITIES)}"
    elif capabilities and driver not in ("", NVIDIA):
        yield f"the GPU capability {capabilities[0]} exists only for the driver nvidia: remove it, or change the driver"


@frozen
class GpuRequirement:
    """The kind of GPU that a task needs. The number that it reserves is among its generic resource requests."""

    vendor: str = ""
    """The required vendor, or empty if none is known."""
    is_default_vendor: bool = False
    """Whether the spec leaves the vendor open, so that `vendor` is the cluster's default."""
    is_attached: bool = True
    """Whether the executor attaches the GPUs to the container. False if the task only reserves the generic resource."""
    is_reserved: bool = False
    device_ids: tuple[str, ...] = ()


# --- the GPUs of a node --------------------------------------------------------------------------------------------
def find_gpu(description: NodeDescription, name: str) -> Gpu | None:
    """Return the GPU that the node detected under this name, or None."""
    return next((gpu for gpu in description.gpus if gpu.name == name), None)


def get_item_vendor(description: NodeDescription, item: str) -> str:
    """Return the vendor of an item of the node's `gpu` resource.

    The result is empty for a render node that the node has not described, which is how older nodes report them. Any other
    unknown name was declared by an operator and goes to the engine, which passes it to NVIDIA's toolkit.
    """
    if (gpu := find_gpu(description, item)) is not None:
        return gpu.vendor
    return "" if item.startswith("/") else infer_vendor(item) or NVIDIA


def has_undescribed_render_nodes(description: NodeDescription) -> bool:
    """Return True if the node advertises GPUs of an unknown vendor, as an older node with Intel or AMD graphics does."""
    return any(not get_item_vendor(description, item) for item in _list_advertised_items(description))


def _list_advertised_items(description: NodeDescription) -> tuple[str, ...]:
    return next(
        (resource.items for resource in description.resources.generic if resource.kind == GPU_RESOURCE_KIND), ()
    )


def list_node_vendors(description: NodeDescription) -> tuple[str, ...]:
    """Return the vendors of the node's GPUs, detected or declared, in order of preference."""
    vendors = set(description.gpu_vendors)
    for resource in description.resources.generic:
        if resource.kind == GPU_RESOURCE_KIND:
            vendors.update(get_item_vendor(description, item) for item in resource.items)
            if resource.amount and not resource.items and not description.gpu_vendors:
                vendors.add(NVIDIA)
    return sort_vendors(vendors)


def resolve_device_id(description: NodeDescription, vendor: str, device_id: str) -> Gpu | None:
    """Return the detected GPU that a name or an index refers to, or None. An index counts the vendor's GPUs only."""
    if not _INDEX_PATTERN.fullmatch(device_id):
        gpu = find_gpu(description, device_id)
        return gpu if gpu is not None and vendor in ("", gpu.vendor) else None
    gpus = [gpu for gpu in description.gpus if gpu.vendor == vendor]
    return gpus[int(device_id)] if int(device_id) < len(gpus) else None


def list_missing_gpus(description: NodeDescription, requirement: GpuRequirement) -> list[str]:
    """Return the requested device IDs that the node certainly lacks.

    Vendors' toolkits accept more kinds of ID than a node reports, such as MIG instances. The engine judges those.
    """
    names = [gpu.name for gpu in description.gpus if gpu.vendor == requirement.vendor]

    def is_comparable(device_id: str) -> bool:
        if _NVIDIA_UUID_PATTERN.fullmatch(device_id):
            return any(map(_NVIDIA_UUID_PATTERN.fullmatch, names))
        return device_id.startswith("/") or bool(names and _INDEX_PATTERN.fullmatch(device_id))

    return [
        device_id
        for device_id in requirement.device_ids
        if is_comparable(device_id) and resolve_device_id(description, requirement.vendor, device_id) is None
    ]


def select_usable_items(
    description: NodeDescription, requirement: GpuRequirement, items: Iterable[str]
) -> tuple[str, ...]:
    """Return the items of the node's `gpu` resource that can satisfy the requirement."""
    if requirement.vendor or requirement.is_attached:
        # An item without a vendor never matches, because the older node that reports it cannot attach it.
        return tuple(item for item in items if requirement.vendor == get_item_vendor(description, item) != "")
    # A plain reservation of `gpu` fits any node, but does not spill over from a card to the same node's integrated graphics.
    preferred = sort_vendors({gpu.vendor for gpu in description.gpus})[:1]
    others = {gpu.name for gpu in description.gpus if gpu.vendor not in preferred}
    return tuple(item for item in items if item not in others)


def drop_possibly_held_items(
    description: NodeDescription, free: tuple[str, ...], held: Collection[str]
) -> tuple[str, ...]:
    """Return the free GPUs, without those that a task may be holding under another name.

    A GPU's name depends on how it was detected, and changes when, for example, a CDI spec is installed. Until the tasks
    that hold a former name have stopped, nobody knows which of the vendor's GPUs they use.
    """
    advertised = _list_advertised_items(description)
    uncertain = {infer_vendor(name) for name in held if name not in advertised}
    if any(name.startswith(RENDER_NODE_PREFIX) and name not in advertised for name in held):
        uncertain |= {AMD, INTEL, OTHER_VENDOR}
    return tuple(item for item in free if get_item_vendor(description, item) not in uncertain - {""})
