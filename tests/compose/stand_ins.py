"""Builds stand-ins for the images of a project, so that its Compose file can run without a registry.

A stand-in is busybox and one script, which is installed under the name of every program that the file starts, including
the shells. It therefore runs none of the project's code. The script has three roles:

- As a health check, it connects to each host and port that the check names.
- As a one-shot service, it checks its mounts and exits.
- Otherwise it listens on the service's ports until it is stopped.

The image also has a script for each service that checks the mounts and the names of the service's peers.
"""

from __future__ import annotations

import hashlib
import io
import json
import platform
import posixpath
import re
import shutil
import tarfile
from collections.abc import Iterator, Mapping, Sequence
from functools import cache
from pathlib import Path
from shlex import quote
from typing import Any

from tests.compose.projects import Project

BUSYBOX = "/.stand-in/busybox"
PROGRAM = "/.stand-in/program"
PEER_PORT = 19999
"""The port on which every stand-in server listens."""
_HEADER = f"#!{BUSYBOX} sh\nPATH=/.stand-in/bin\n"
_APPLETS = ("nc", "httpd", "sleep", "sha256sum", "touch", "grep")
_SHELLS = ("/bin/sh", "/bin/bash", "/bin/ash", "/usr/bin/env")
_ENDPOINT_PATTERNS = (
    r"https?://(?P<host>[\w.-]+)(?::(?P<port>\d+))?",
    r"(?:/dev/tcp/|\bnc (?:-\w+ )*)(?P<host>[a-z\d][\w.-]+)[/ ](?P<port>\d+)",
    r"(?<![\w.-])(?P<host>localhost|127\.0\.0\.1):(?P<port>\d+)",
    r"(?:-h|--host)[ =]?(?P<host>[\w.-]+)(?P<port>)",
)


# --- health checks -------------------------------------------------------------------------------------------------
def get_probe(service: Mapping[str, Any]) -> list[str]:
    """Return the command line of the service's health check, or an empty list."""
    kind, *words = service.get("healthcheck", {}).get("test") or ["NONE"]
    return {"CMD": words, "CMD-SHELL": ["/bin/sh", "-c", *words]}.get(kind, [])


def list_probed_endpoints(project: Project, key: str) -> list[tuple[str, int]]:
    """Return the hosts and ports that a health check connects to. Only hosts of the project count."""
    hosts = {"localhost", "127.0.0.1", *project.services}
    hosts |= {service.get(name) for service in project.services.values() for name in ("container_name", "hostname")}
    text = " ".join(get_probe(project.services[key]))
    matches = [
        match for pattern in _ENDPOINT_PATTERNS for match in re.finditer(pattern, text) if match["host"] in hosts
    ]
    return sorted({(it["host"], int(it["port"] or (80 if it[0].startswith("http") else PEER_PORT))) for it in matches})


# --- mounts --------------------------------------------------------------------------------------------------------
def _list_mount_checks(project: Project, key: str) -> Iterator[str]:
    """Yield the commands that check that each mount exists, and that the project's files have their content."""
    service = project.services[key]
    targets = [posixpath.normpath(mount["target"]) for mount in service.get("volumes", ())]
    is_root = service.get("user", "0").partition(":")[0] in ("0", "root", "")
    for mount, target in zip(service.get("volumes", ()), targets, strict=True):
        yield f"[ -e {quote(target)} ] || fail {quote(f'{target} is missing')}"
        source = Path(mount.get("source", "/"))
        if mount["type"] != "bind" or not source.is_relative_to(project.directory.parent):
            continue
        sums = []
        for file in [source] if source.is_file() else sorted(source.rglob("*")):
            path = Path(target) / file.relative_to(source)
            is_covered = any(path.is_relative_to(it) and not Path(target).is_relative_to(it) for it in targets)
            is_content = file.is_file() and not file.is_symlink() and not file.name.startswith((".git", ".keep"))
            if is_content and not is_covered and (is_root or file.stat().st_mode & 0o004):
                sums.append(f"{hashlib.sha256(file.read_bytes()).hexdigest()}  {path}\n")
        if sums:
            yield f"sha256sum -cs <<'END' || fail {quote(f'{target} has other content')}\n{''.join(sums)}END"
        elif is_root and not mount.get("read_only") and "ALL" not in service.get("cap_drop", ()):
            yield f"touch {quote(target)} || fail {quote(f'{target} is not writable')}"
    for secret in service.get("secrets", ()):
        path = posixpath.join("/run/secrets", secret.get("target", secret["source"]))
        yield f"[ -r {quote(path)} ] || fail {quote(f'{path} is not readable')}"


def _build_check(project: Project, key: str) -> str:
    lines = ['fail() { echo "$1"; exit 1; }', *_list_mount_checks(project, key)]
    for name in () if key in project.one_shots else project.list_peer_names(key):
        lines.append(f"nc -w 5 {name} {PEER_PORT} -e {BUSYBOX} true || fail 'cannot reach {name}'")
    return _HEADER + "\n".join(lines) + "\n"


def get_check_path(project: Project, key: str) -> str:
    return f"/.stand-in/checks/{project.name}.{key}"


# --- the program ---------------------------------------------------------------------------------------------------
def _get_command_line(service: Mapping[str, Any]) -> list[str]:
    entrypoint = service.get("entrypoint")
    return [*([PROGRAM] if entrypoint is None else entrypoint), *(service.get("command") or ())]


def _match_command_line(words: Sequence[str]) -> str:
    """Return a shell pattern for the end of a command line. The kernel may put interpreters in front of it."""
    return "*" + quote(f"{posixpath.basename(words[0])} {' '.join(words[1:])}")


def _build_program(users: Sequence[tuple[Project, str]]) -> str:
    lines, ports = [], {PEER_PORT}
    for project, key in users:
        service = project.services[key]
        ports |= {port["target"] for port in service.get("ports", ())[:20] if port.get("protocol", "tcp") == "tcp"}
        ports |= {port for other in project.services for _, port in list_probed_endpoints(project, other)}
        if probe := get_probe(service):
            calls = [f"nc -w 2 {host} {port} -e {BUSYBOX} true" for host, port in list_probed_endpoints(project, key)]
            action = " && ".join(calls) or "true"
            lines.append(f'case "$0 $*" in {_match_command_line(probe)}) {action}; exit;; esac')
        if key in project.one_shots:
            # Services that share an image and a command differ in their variables.
            names = {name for it, other in users for name in it.services[other].get("environment", ())}
            values = service.get("environment", {})
            tests = [
                f'[ "${{{name}-}}" = {quote(values.get(name) or "")} ] && '
                for name in sorted(names - {"PATH", "HOME", "HOSTNAME", "PWD"})
                if name.isidentifier() and len(users) > 1
            ]
            action = f"{''.join(tests)}exec {get_check_path(project, key)}"
            lines.append(f'case "$0 $*" in {_match_command_line(_get_command_line(service))}) {action};; esac')
    lines.append('[ "$*" != image-health-check ] || exit 0')
    # A port may be taken by a service that shares the network namespace.
    lines += [f"httpd -p {port} -h /.stand-in/bin" for port in sorted(ports)]
    return _HEADER + "\n".join([*lines, "trap 'exit 0' TERM INT QUIT HUP WINCH", "sleep 86400 & wait\n"])


def _list_program_paths(service: Mapping[str, Any]) -> Iterator[str]:
    for words in filter(None, (_get_command_line(service), get_probe(service))):
        directory = service.get("working_dir", "/") if "/" in words[0] else "/usr/local/sbin"
        yield posixpath.normpath(posixpath.join(directory, words[0]))


# --- images --------------------------------------------------------------------------------------------------------
def _pack(files: Mapping[str, bytes], links: Mapping[str, str]) -> bytes:
    data = io.BytesIO()
    with tarfile.open(fileobj=data, mode="w") as archive:
        for path in (*files, *links):
            entry = tarfile.TarInfo(path.lstrip("/"))
            entry.mode, entry.size = 0o755, len(files.get(path, b""))
            if path in links:
                entry.type, entry.linkname = tarfile.SYMTYPE, links[path]
            archive.addfile(entry, io.BytesIO(files.get(path, b"")))
    return data.getvalue()


@cache
def _build_base_layer() -> bytes:
    busybox = Path(shutil.which("busybox") or "busybox").read_bytes()
    return _pack({BUSYBOX: busybox}, {f"/.stand-in/bin/{name}": BUSYBOX for name in _APPLETS})


def _build_layer(users: Sequence[tuple[Project, str]]) -> bytes:
    services = [project.services[key] for project, key in users]
    names = {name for service in services for name in service.get("user", "").split(":")}
    accounts = {name: 1000 for name in sorted(names) if name and not name.isdecimal()} | {"root": 0}
    files = {get_check_path(project, key): _build_check(project, key) for project, key in users}
    files["/etc/passwd"] = "".join(f"{name}:x:{id}:{id}::/:/bin/sh\n" for name, id in accounts.items())
    files["/etc/group"] = "".join(f"{name}:x:{id}:\n" for name, id in accounts.items())
    files[PROGRAM] = _build_program(users)
    paths = {*_SHELLS, *(path for service in services for path in _list_program_paths(service))} - {PROGRAM}
    # A program inside a mounted directory or file of the project must come from there.
    mounted = [it["target"] for service in services for it in service.get("volumes", ()) if it["type"] == "bind"]
    kept = [path for path in sorted(paths) if not any(Path(path).is_relative_to(target) for target in mounted)]
    return _pack({path: text.encode() for path, text in files.items()}, dict.fromkeys(kept, PROGRAM))


def _build_config(users: Sequence[tuple[Project, str]], layers: Sequence[bytes]) -> bytes:
    config: dict[str, Any] = {"Entrypoint": [PROGRAM], "Env": ["PATH=/usr/local/sbin:/usr/bin:/bin"]}
    for project, key in users:
        conditions = [it.get("depends_on", {}).get(key, {}).get("condition") for it in project.services.values()]
        if "service_healthy" in conditions and not get_probe(project.services[key]):
            config["Healthcheck"] = {"Test": ["CMD", PROGRAM, "image-health-check"], "Interval": 5 * 10**9}
    architecture = {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()]
    root = {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}" for layer in layers]}
    return json.dumps({"architecture": architecture, "os": "linux", "config": config, "rootfs": root}).encode()


def build_images(projects: Sequence[Project], *, are_pinned: bool) -> tuple[bytes, dict[str, str]]:
    """Return an archive for `docker load`, and the ID of each image by its reference.

    `are_pinned` selects either the references that have a digest, which an archive cannot name, or all others.
    """
    users: dict[str, list[tuple[Project, str]]] = {}
    for project in projects:
        for key in project.services:
            if ("@" in project.get_image(key)) == are_pinned:
                users.setdefault(project.get_image(key), []).append((project, key))
    files, manifest, ids = {"base": _build_base_layer()}, [], {}
    for number, (reference, its_users) in enumerate(users.items()):
        layer = files[f"layer{number}"] = _build_layer(its_users)
        config = files[f"config{number}"] = _build_config(its_users, [files["base"], layer])
        tags = [] if are_pinned else [add_default_tag(reference)]
        manifest.append({"Config": f"config{number}", "RepoTags": tags, "Layers": ["base", f"layer{number}"]})
        ids[reference] = f"sha256:{hashlib.sha256(config).hexdigest()}"
    return _pack({**files, "manifest.json": json.dumps(manifest).encode()}, {}), ids


def add_default_tag(reference: str) -> str:
    """Return an image's reference as the engine lists it."""
    name = reference.removeprefix("docker.io/").removeprefix("library/")
    return name if ":" in posixpath.basename(name) else f"{name}:latest"
