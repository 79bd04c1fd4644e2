"""Converts secrets and configs to Docker API JSON, and parses the specs that clients send for them. Pure."""

from __future__ import annotations

import base64
import binascii
from typing import Any

from attrs import field

from swarm.classes import frozen
from swarm.docker_api.ids import derive_file_id
from swarm.docker_api.json_field import JsonField
from swarm.docker_api.times import render_object_meta
from swarm.model.objects import ClusterFile
from swarm.model.specs import Labels
from swarm.model.states import FileKind


def render_file(file: ClusterFile) -> dict[str, Any]:
    """Return the latest version of a secret or config as Docker API JSON. A secret's content is never included."""
    spec: dict[str, Any] = {"Name": file.name, "Labels": dict(file.labels)}
    if file.kind is FileKind.CONFIG:
        spec["Data"] = base64.b64encode(file.data).decode()
    if file.template:
        spec["Templating"] = {"Name": file.template}
    if file.driver:
        spec["Driver"] = {"Name": file.driver}
    return {
        **render_object_meta(derive_file_id(file), file.version, file.first_at, file.created_at),
        "Spec": spec,
    }


@frozen
class RequestedFile:
    """A secret or config as described in a client's request."""

    name: str
    labels: Labels
    data: bytes | None = field(repr=False)
    """The content, or None if the request had none, as in a label-only update."""
    template: str = ""
    driver: str = ""


def parse_file_spec(body: object) -> RequestedFile:
    """Parse the spec of a secret or config from a request body. Raises INVALID."""
    fields = JsonField(body).fields()
    fields.refuse_unknown(("Name", "Labels", "Data", "Templating", "Driver"))
    text = fields["Data"].text()
    try:
        data = base64.b64decode(text, validate=True) if text else None
    except binascii.Error:
        fields["Data"].refuse("illegal base64 data")
    templating, driver = fields["Templating"].fields(), fields["Driver"].fields()
    templating.refuse_unknown(("Name",))
    driver.refuse_unknown(("Name", "Options"))  # Docker Swarm does not pass the options to the driver either
    return RequestedFile(
        fields["Name"].text(), fields["Labels"].mapping(), data, templating["Name"].text(), driver["Name"].text()
    )
