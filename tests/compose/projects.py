"""Reads a project's directory with Docker Compose, which is the reference for what the project should get.

An optional `project.json` in the directory holds what the Compose files do not say: `files` (the `-f` options),
`environment` (the variables that the project's instructions export), and `one_shots` (the services whose program exits
although no other service waits for its completion).
"""

from __future__ import annotations

import json
import os
import re
import resource
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from attrs import frozen

from swarm.commands.stacks.sources import DEFAULT_FILES, OVERRIDE_FILES

CORPUS = Path(os.environ.get("SWARM_COMPOSE_CORPUS") or Path(__file__).parents[1] / "testdata/compose/corpus").resolve()
"""The directory with one checkout in each subdirectory. The default is a small sample."""


@frozen
class Project:
    directory: Path
    files: tuple[str, ...]
    environment: Mapping[str, str]
    model: Mapping[str, Any]
    """The output of `docker compose config`."""
    one_shots: frozenset[str]

    @property
    def name(self) -> str:
        return self.directory.name

    @property
    def services(self) -> dict[str, Any]:
        """The services that start at least one container."""
        return {
            key: service
            for key, service in self.model["services"].items()
            if service.get("scale", service.get("deploy", {}).get("replicas", 1))
        }

    def get_image(self, key: str) -> str:
        return str(self.services[key].get("image", f"{self.name}-{key}".lower()))

    def list_external(self, kind: str) -> list[str]:
        """Return the names of the external `volumes` or `networks`."""
        return [entry["name"] for entry in self.model.get(kind, {}).values() if entry.get("external")]

    def lower_ulimits(self) -> dict[str, Any]:
        """Return an override for the services whose `ulimits` this machine cannot grant to any container."""
        services: dict[str, Any] = {}
        for key, service in self.services.items():
            for name, limit in service.get("ulimits", {}).items():
                hard = limit.get("hard", 0) if isinstance(limit, dict) else limit
                probe = ("prlimit", f"--{name}=:{'unlimited' if hard < 0 else hard}", "true")
                granted = resource.getrlimit(getattr(resource, f"RLIMIT_{name.upper()}"))[1]
                if granted >= 0 and not 0 <= hard <= granted and subprocess.run(probe, capture_output=True).returncode:
                    services.setdefault(key, {"ulimits": {}})["ulimits"][name] = {"soft": granted, "hard": granted}
        return services

    def list_peer_names(self, key: str) -> list[str]:
        """Return the names of the servers that a service depends on or mentions in its variables, and that it can reach
        under Docker Compose.
        """
        service, names = self.services[key], set()
        words = set(re.findall(r"[\w.-]+", " ".join(filter(None, service.get("environment", {}).values()))))
        for other_key, other in self.services.items():
            shared = set(service.get("networks", ())) & set(other.get("networks", ()))
            if shared and other_key != key and other_key not in self.one_shots:
                aliases = [alias for name in shared for alias in (other["networks"][name] or {}).get("aliases", ())]
                names |= words & {other_key, other.get("container_name"), *aliases}
                names |= {other_key} & set(service.get("depends_on", ()))
        return sorted(names)


def read_project(directory: Path, home: Path) -> Project:
    """Read the project as a user with this home directory would. Raises `ValueError` if Docker Compose rejects it."""
    path = directory / "project.json"
    settings = json.loads(path.read_text()) if path.exists() else {}
    defaults = [
        [name for name in names if (directory / name).exists()][:1] for names in (DEFAULT_FILES, OVERRIDE_FILES)
    ]
    files = tuple(settings.get("files", [*defaults[0], *defaults[1]]))
    options = [word for file in files for word in ("-f", file)]
    environment = {**settings.get("environment", {}), "PWD": str(directory)}
    done = subprocess.run(
        ["docker-compose", "-p", directory.name, *options, "config", "--format", "json"],
        cwd=directory,
        env={
            **environment,
            "PATH": os.environ["PATH"],
            "HOME": str(home),
        },
        capture_output=True,
        text=True,
    )
    if done.returncode:
        raise ValueError(done.stderr.strip())
    model = json.loads(done.stdout.replace("$$", "$"))  # The output escapes each dollar sign.
    awaited = {
        key
        for service in model["services"].values()
        for key, dependency in service.get("depends_on", {}).items()
        if dependency["condition"] == "service_completed_successfully"
    }
    one_shots = frozenset({*awaited, *settings.get("one_shots", ())})
    return Project(directory, files, settings.get("environment", {}), model, one_shots)
