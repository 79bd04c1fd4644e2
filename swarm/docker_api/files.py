"""Secrets and configs as the API shows them, and the specs that clients send for them. Pure."""

from __future__ import annotations

import base64
import binascii
from typing import Any

from attrs import field, frozen

from swarm.docker_api.json_field import Came
from swarm.docker_api.object_index import file_id
from swarm.docker_api.times import object_json
from swarm.model.objects import ClusterFile
from swarm.model.specs import Labels
from swarm.model.states import FileKind


def file_json(file: ClusterFile) -> dict[str, Any]:
    """A secret or config, by its newest version. The content of a secret is never shown."""
    spec: dict[str, Any] = {"Name": file.name, "Labels": dict(file.labels)}
    if file.kind is FileKind.CONFIG:
        spec["Data"] = base64.b64encode(file.data).decode()
    if file.template:
        spec["Templating"] = {"Name": file.template}
    if file.driver:
        spec["Driver"] = {"Name": file.driver}
    return {
        **object_json(file_id(file), file.version, file.first_at, file.created_at),
        "Spec": spec,
    }


@frozen
class SentFile:
    """A secret or config as a client describes it."""

    name: str
    labels: Labels
    data: bytes | None = field(repr=False)
    """None when there was no content, as in an update of labels."""
    template: str = ""
    driver: str = ""


def read_file(body: object) -> SentFile:
    """The secret or config that a request describes. Raises INVALID."""
    fields = Came(body).fields()
    fields.refuse_others(("Name", "Labels", "Data", "Templating", "Driver"))
    text = fields["Data"].text()
    try:
        data = base64.b64decode(text, validate=True) if text else None
    except binascii.Error:
        fields["Data"].refuse("illegal base64 data")
    templating, driver = fields["Templating"].fields(), fields["Driver"].fields()
    templating.refuse_others(("Name",))
    driver.refuse_others(("Name", "Options"))  # a driver does not get its options from Docker Swarm either
    return SentFile(
        fields["Name"].text(), fields["Labels"].mapping(), data, templating["Name"].text(), driver["Name"].text()
    )
