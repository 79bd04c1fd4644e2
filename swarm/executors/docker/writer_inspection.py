"""Describes an inspected container in the terms of `plan/nodes/one_writer.py`. Pure.

Everything comes from the engine, so containers of an earlier daemon, or of an earlier version, are described too.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from posixpath import normpath
from typing import Any
from urllib.parse import parse_qsl

from attrs import evolve

from swarm.executors.docker.config import LABEL_SERVICE_NAME, LABEL_TASK_ID, LABEL_TASK_NAME, LABEL_WRITERS
from swarm.executors.docker.foreign_writers import ContainerInfo, describe_foreign_container, is_foreign_container
from swarm.executors.docker.written_directories import MountedDirectory
from swarm.model.ids import TaskId
from swarm.model.one_off import ONE_OFF_NAME_SUFFIX
from swarm.model.states import Writers
from swarm.model.volumes.programs import Program, parse_command_line
from swarm.model.volumes.server_directories import find_server_directory
from swarm.model.volumes.writers import get_default_writers
from swarm.plan.nodes.one_writer import Writer, WrittenDirectory


def parse_writer(
    container: ContainerInfo, image: Mapping[str, Any], mounted: Iterable[MountedDirectory], cluster_id: str
) -> Writer:
    """Return the writer for an inspected container, without its age. `image` is empty if the image was deleted."""
    config = container["Config"]
    labels, program = config.get("Labels") or {}, _parse_program(config, image.get("Config") or {})
    env = dict(entry.partition("=")[::2] for entry in config.get("Env") or ())
    writer = Writer(
        labels.get(LABEL_TASK_NAME, ""),
        program,
        tuple(_parse_directory(container, directory) for directory in mounted),
        image_id=container["Image"],
        server_directory=find_server_directory(program, env, config.get("WorkingDir") or ""),
    )
    if is_foreign_container(labels, cluster_id):
        name, stop_command = describe_foreign_container({"Names": [container["Name"]], "Labels": labels})
        return evolve(writer, name=name, stop_command=stop_command)
    task_id, service = TaskId(labels.get(LABEL_TASK_ID, "")), labels.get(LABEL_SERVICE_NAME, "")
    is_one_off = writer.name == f"{service}.{ONE_OFF_NAME_SUFFIX}.{task_id}"
    return evolve(writer, task_id=task_id, service_name="" if is_one_off else service)


def _parse_program(config: Mapping[str, Any], image_config: Mapping[str, Any]) -> Program:
    entrypoint, default = config.get("Entrypoint") or [], image_config.get("Cmd") or []
    # If the image's command is a server, then its entrypoint is a wrapper, whatever it is called.
    is_wrapper = parse_command_line("", default).server or any("entrypoint" in word for word in entrypoint[-1:])
    if is_wrapper and entrypoint == image_config.get("Entrypoint"):
        entrypoint = []
    return parse_command_line(config["Image"], [*filter(None, entrypoint), *(config.get("Cmd") or ())], default)


def _parse_directory(container: ContainerInfo, directory: MountedDirectory) -> WrittenDirectory:
    labels = container["Config"].get("Labels") or {}
    declared = {normpath(mount["Target"]): mount for mount in container["HostConfig"].get("Mounts") or ()}
    subpath = (declared.get(directory.target, {}).get("VolumeOptions") or {}).get("Subpath") or ""
    setting = dict(parse_qsl(labels.get(LABEL_WRITERS, ""))).get(directory.target, "")
    writers = Writers(setting) if setting in (Writers.ONE, Writers.MANY) else get_default_writers(labels)
    return WrittenDirectory(directory.path / normpath(subpath), directory.target, directory.source, writers)
