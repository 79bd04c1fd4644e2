"""Converts a task's GPU request and CDI devices into the engine's device settings. Pure.

A GPU reaches a container in one of three ways:

- NVIDIA's GPUs need the driver's libraries from the host, so they are requested from the engine, which runs the toolkit.
- A GPU with a CDI name is requested from the engine's `cdi` driver, which the engine selects by name only.
- Any other GPU is a set of device files. The container also joins their groups, so that it need not run as root.
"""

from __future__ import annotations

from swarm.classes import frozen
from swarm.executors.base import ExecutorError, Workload
from swarm.model.gpus import (
    CDI_DRIVER,
    GPU_RESOURCE_KIND,
    RENDER_NODE_PREFIX,
    find_gpu,
    find_requested_vendor,
    format_gpu_kind,
    is_cdi_name,
    list_device_ids,
    list_node_vendors,
    resolve_device_id,
)
from swarm.model.specs import ContainerSpec, Gpu, Isolation, NodeDescription


@frozen
class DeviceRequest:
    """An entry of the engine's `HostConfig.DeviceRequests`. A `count` of -1 requests all devices."""

    driver: str = ""
    count: int = 0
    device_ids: tuple[str, ...] = ()
    capabilities: tuple[str, ...] = ()


@frozen
class DeviceAccess:
    """The engine settings that give a container its GPUs and CDI devices."""

    requests: tuple[DeviceRequest, ...] = ()
    files: tuple[str, ...] = ()
    groups: tuple[int, ...] = ()


def plan_device_access(workload: Workload, spec: ContainerSpec) -> DeviceAccess:
    """Return the settings for the task's GPUs and CDI devices. Raises `ExecutorError` if the task was assigned a GPU of
    the wrong vendor.
    """
    isolation = spec.isolation
    cdi_names = [device for device in spec.devices if is_cdi_name(device)]
    requests: list[DeviceRequest] = []
    gpus: list[Gpu] = []
    if isolation.gpu_driver == CDI_DRIVER:
        cdi_names += list_device_ids(isolation)
    elif isolation.gpus:
        reserved = next((resource.items for resource in workload.generic if resource.kind == GPU_RESOURCE_KIND), ())
        gpus = _select_gpus(workload.description, isolation, reserved)
        if gpus and all(gpu.files or is_cdi_name(gpu.name) for gpu in gpus):
            cdi_names += [gpu.name for gpu in gpus if not gpu.files]
        else:
            requests.append(_build_toolkit_request(isolation, reserved))
            gpus = []
    if cdi_names:
        requests.append(DeviceRequest(CDI_DRIVER, device_ids=tuple(dict.fromkeys(cdi_names))))
    return DeviceAccess(
        tuple(requests),
        tuple(dict.fromkeys(path for gpu in gpus for path in gpu.files)),
        tuple(sorted({group for gpu in gpus for group in gpu.groups})),
    )


def _select_gpus(description: NodeDescription, isolation: Isolation, reserved: tuple[str, ...]) -> list[Gpu]:
    """Return the node's GPUs that the container gets. The list is empty if only the engine can resolve the request."""
    # The scheduler chose a node with the cluster's default vendor, which is therefore this node's preferred one too.
    vendor = find_requested_vendor(isolation) or next(iter(list_node_vendors(description)), "")
    of_vendor = [gpu for gpu in description.gpus if gpu.vendor == vendor]
    device_ids = list_device_ids(isolation)
    if isolation.gpus.isdecimal():
        # Without named items, the operator declared an amount, and tasks share the first GPUs as with `docker run`.
        return [_get_reserved_gpu(description, name, vendor) for name in reserved] or of_vendor[: int(isolation.gpus)]
    if device_ids in ((), ("all",)):
        return of_vendor
    gpus = [
        resolve_device_id(description, "" if device_id.startswith("/") else vendor, device_id)
        for device_id in device_ids
    ]
    return [gpu for gpu in gpus if gpu is not None] if None not in gpus else []


def _get_reserved_gpu(description: NodeDescription, name: str, vendor: str) -> Gpu:
    gpu = find_gpu(description, name)
    if gpu is None:  # declared by an operator
        return Gpu(name, vendor, (name,) if name.startswith(RENDER_NODE_PREFIX) else ())
    if gpu.vendor != vendor:  # an older leader does not know vendors
        raise ExecutorError(
            f"the task needs an {format_gpu_kind(vendor)}, but was assigned the {format_gpu_kind(gpu.vendor)} {name}; "
            f"upgrade all managers, or request that GPU with --gpus driver={gpu.vendor}"
        )
    return gpu


def _build_toolkit_request(isolation: Isolation, reserved: tuple[str, ...]) -> DeviceRequest:
    """Return the request that `docker run --gpus` would send, limited to the reserved GPUs."""
    is_counted = isolation.gpus.isdecimal()
    device_ids = reserved if is_counted else list_device_ids(isolation)
    count = 0 if device_ids else int(isolation.gpus) if is_counted else -1
    # The engine has no driver for other vendors. Naming it anyway yields an error instead of another vendor's GPU.
    return DeviceRequest(isolation.gpu_driver, count, device_ids, (*isolation.gpu_capabilities, "gpu"))
