"""Reads and writes a service's device requests: `gpus` and `deploy.resources.reservations.devices`."""

from __future__ import annotations

from typing import Any

from attrs import evolve

from swarm.classes import frozen
from swarm.commands.common.gpus import build_gpu_request
from swarm.commands.compose.values import ComposeSection, ComposeValue
from swarm.model.gpus import (
    CDI_DRIVER,
    NVIDIA,
    NVIDIA_CAPABILITIES,
    find_gpu_problems,
    is_cdi_gpu,
    is_cdi_name,
    list_device_ids,
)
from swarm.model.specs import Isolation

_DEVICES_SECTION = "services.NAME.deploy.resources.reservations.devices[]"


@frozen
class DeviceRequests:
    """The device requests of one service."""

    gpus: Isolation = Isolation()
    """The GPU request. Only the GPU fields are set."""
    cdi_names: tuple[str, ...] = ()
    """The CDI devices that are not part of the GPU request."""


def parse_device_requests(fields: ComposeSection) -> DeviceRequests:
    """Parse the device requests of the service with these fields."""
    short_form = fields["gpus"]
    is_list = isinstance(short_form.value, list)
    requests = [(item, _parse_request(item, is_gpu_implied=True)) for item in (short_form.items() if is_list else ())]
    requests += [(item, _parse_request(item, is_gpu_implied=False)) for item in _list_reserved_devices(fields)]
    if not is_list and short_form.text():
        requests.append((short_form, DeviceRequests(build_gpu_request(short_form.text(), (), "", ()))))
    result = DeviceRequests()
    for item, request in requests:
        result = _merge_requests(result, request, item)
    return result


def _list_reserved_devices(fields: ComposeSection) -> list[ComposeValue]:
    element: ComposeValue | None = fields["deploy"]  # `parse_resources` validates the keys along this path.
    for key in ("resources", "reservations", "devices"):
        element = element.entries().get(key) if element is not None and isinstance(element.value, dict) else None
    return [] if element is None else element.items()


def _parse_request(item: ComposeValue, *, is_gpu_implied: bool) -> DeviceRequests:
    fields = item.fields(_DEVICES_SECTION)
    driver, count = fields["driver"].text(), fields["count"].text()
    device_ids, capabilities = fields["device_ids"].read_texts(), fields["capabilities"].read_texts()
    if device_ids and count:
        fields["count"].warn("ignored: device_ids selects the devices")
    if driver == CDI_DRIVER:  # the engine ignores the capabilities of a CDI request
        if not device_ids or not all(map(is_cdi_name, device_ids)):
            item.refuse("the driver cdi needs device_ids with CDI names, such as nvidia.com/gpu=all")
            return DeviceRequests()
        if not all(map(is_cdi_gpu, device_ids)):
            return DeviceRequests(cdi_names=device_ids)
        return DeviceRequests(build_gpu_request("", device_ids, driver, ()))
    request = build_gpu_request(count or "all", device_ids, driver, capabilities)
    supported = NVIDIA_CAPABILITIES if request.gpu_driver in ("", NVIDIA) else ()
    kept = tuple(name for name in request.gpu_capabilities if name in supported)
    if request.gpus and not (is_gpu_implied or "gpu" in capabilities or request.gpu_driver or kept):
        item.refuse(
            "only devices with the capability gpu can be reserved; list other devices under the service's devices key"
        )
        return DeviceRequests()
    if ignored := [name for name in request.gpu_capabilities if name not in kept]:
        fields["capabilities"].warn(
            f"ignored: {', '.join(ignored)}; only the driver nvidia has more capabilities: {', '.join(NVIDIA_CAPABILITIES)}"
        )
    request = evolve(request, gpu_capabilities=kept)
    for problem in find_gpu_problems(request):
        item.refuse(problem)
        return DeviceRequests()
    return DeviceRequests(request)


def _merge_requests(earlier: DeviceRequests, later: DeviceRequests, item: ComposeValue) -> DeviceRequests:
    """Combine two requests. A service has one GPU request, so `item` gets a warning if its request cannot be merged."""
    first, second, cdi_names = earlier.gpus, later.gpus, (*earlier.cdi_names, *later.cdi_names)
    if not first.gpus or not second.gpus or first == second:
        return DeviceRequests(first if first.gpus else second, cdi_names)
    first_ids, second_ids = list_device_ids(first), list_device_ids(second)
    if first_ids and second_ids and first.gpu_driver == second.gpu_driver:
        device_ids = list(dict.fromkeys((*first_ids, *second_ids)))
        capabilities = (*first.gpu_capabilities, *second.gpu_capabilities)
        return DeviceRequests(build_gpu_request("", device_ids, first.gpu_driver, capabilities), cdi_names)
    if second.gpu_driver == CDI_DRIVER:
        return DeviceRequests(first, (*cdi_names, *second_ids))
    if first.gpu_driver == CDI_DRIVER:
        return DeviceRequests(second, (*cdi_names, *first_ids))
    item.warn("ignored: the service already has a GPU request; list further GPUs under its devices key")
    return DeviceRequests(first, cdi_names)


def export_gpu_request(isolation: Isolation) -> list[dict[str, Any]]:
    """Return the value of `deploy.resources.reservations.devices` for a container's GPU request."""
    if not isolation.gpus:
        return []
    request: dict[str, Any] = {"driver": isolation.gpu_driver} if isolation.gpu_driver else {}
    if device_ids := list_device_ids(isolation):
        request["device_ids"] = list(device_ids)
    else:
        request["count"] = int(isolation.gpus) if isolation.gpus.isdecimal() else isolation.gpus
    return [{**request, "capabilities": ["gpu", *isolation.gpu_capabilities]}]
