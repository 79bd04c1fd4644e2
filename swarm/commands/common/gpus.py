"""Parses GPU requests in the syntax of `docker run --gpus` (docker/cli, `opts/gpus.go`)."""

from __future__ import annotations

import csv
from collections.abc import Sequence

from attrs import evolve

from swarm.model.gpus import AMD, NVIDIA, find_gpu_problems
from swarm.model.specs import Isolation

_EXAMPLES = "as in all, 2, driver=intel, device=0,1 or all,capabilities=compute,video"


def build_gpu_request(count: str, device_ids: Sequence[str], driver: str, capabilities: Sequence[str]) -> Isolation:
    """Return an `Isolation` that holds only this GPU request, in canonical form. The result is not validated.

    `count` is a number or `all`, and applies only if there are no device IDs. A count of 0 requests nothing.
    """
    if not device_ids and count == "0":
        return Isolation()
    # The engine also selects a driver by a capability of the same name.
    driver = driver or next((name for name in capabilities if name in (NVIDIA, AMD)), "")
    # The Compose specification puts the driver's name before its capabilities, as in `nvidia-compute`.
    names = {name.removeprefix(f"{NVIDIA}-") for name in capabilities} - {"gpu", driver}
    return Isolation(
        gpus=f"device={','.join(device_ids)}" if device_ids else "all" if count == "-1" else count,
        gpu_driver=driver,
        gpu_capabilities=tuple(sorted(names)),
    )


def replace_gpu_request(isolation: Isolation, request: Isolation) -> Isolation:
    """Return `isolation` with the GPU settings of `request`."""
    return evolve(
        isolation, gpus=request.gpus, gpu_driver=request.gpu_driver, gpu_capabilities=request.gpu_capabilities
    )


def parse_gpu_request(text: str) -> Isolation:
    """Parse the value of `--gpus`. An empty value requests nothing. Raises `ValueError` if the value is invalid."""
    if not text:
        return Isolation()
    fields = _split_fields(text)
    if "count" in fields and "device" in fields:
        raise ValueError(f"GPU request {text!r} has both a count and devices: remove one of them")
    device_ids, capabilities = (fields[key].split(",") if key in fields else [] for key in ("device", "capabilities"))
    count = fields.get("count", "1")
    if not count:
        raise ValueError(f"GPU request {text!r} has an empty count: write a number or all")
    request = build_gpu_request(count, device_ids, fields.get("driver", ""), capabilities)
    for problem in find_gpu_problems(request):
        raise ValueError(problem)
    return request


def _split_fields(text: str) -> dict[str, str]:
    """Split a request into its values by key. Docker needs CSV quotes around a list; here they are optional."""
    try:
        entries = next(csv.reader([text], strict=True))
    except csv.Error:
        raise ValueError(f"GPU request {text!r} has a misplaced quote or line break") from None
    fields: dict[str, str] = {}
    previous_key = ""
    for entry in entries:
        key, has_value, value = entry.partition("=")
        is_count = not has_value and (key == "all" or key.lstrip("-").isdecimal())
        if previous_key == "device" and (not has_value or "/" in key):  # a CDI name has both `/` and `=`
            fields["device"] += f",{entry}"
            continue
        if previous_key == "capabilities" and not has_value and not is_count:
            fields["capabilities"] += f",{entry}"
            continue
        if is_count:
            key, value = "count", entry
        elif not has_value or key not in ("count", "driver", "device", "capabilities"):
            raise ValueError(
                f"{entry!r} is not part of a GPU request: use count, driver, device or capabilities, {_EXAMPLES}"
            )
        if key in fields:
            raise ValueError(f"GPU request {text!r} sets {key} twice")
        fields[key], previous_key = value, key
    return fields
