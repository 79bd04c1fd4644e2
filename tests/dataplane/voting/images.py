"""Builds the voting application's images from busybox, under the names that stack files use. No registry is needed."""

from __future__ import annotations

import io
import tarfile
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from tests.conftest import TEST_IMAGE, build_busybox

APP = Path(__file__).parent / "app"
SERVER = "mkdir -p /queue /var/lib/postgresql/data; trap exit TERM; httpd -f -p {port} -h /www & wait"
IMAGES: Mapping[str, tuple[int, Mapping[str, str]]] = {
    "dockersamples/examplevotingapp_vote": (80, {"vote": "index.cgi"}),
    "dockersamples/examplevotingapp_result": (80, {"result": "index.cgi"}),
    "redis:alpine": (6379, {"push": "push", "next": "next", "done": "done"}),
    "postgres:15-alpine": (5432, {"store": "store", "count": "count"}),
}
"""For each image: the server's port, and the page name of each of its scripts."""
WORKER = "dockersamples/examplevotingapp_worker"


def build(api: Any) -> str:
    """Build all images on the engine that `api` is connected to."""
    build_busybox(api)
    for name, (port, pages) in IMAGES.items():
        files = {f"/www/cgi-bin/{page}": script for script, page in pages.items()}
        _build(api, name, files, ["sh", "-c", SERVER.format(port=port)])
    _build(api, WORKER, {"/bin/worker": "worker"}, ["worker"])
    return WORKER


def _build(api: Any, name: str, files: Mapping[str, str], command: list[str]) -> None:
    """Build an image that contains the given scripts from the `app` directory."""
    lines = [f"FROM {TEST_IMAGE}", *(f"COPY {script} {path}" for path, script in files.items())]
    lines.append("CMD [" + ", ".join(f'"{part}"' for part in command) + "]")
    context = io.BytesIO()
    with tarfile.open(fileobj=context, mode="w") as tar:
        text = "\n".join(lines).encode()
        header = tarfile.TarInfo("Dockerfile")
        header.size = len(text)
        tar.addfile(header, io.BytesIO(text))
        for script in files.values():
            header = tar.gettarinfo(str(APP / script), script)
            header.mode = 0o755
            with (APP / script).open("rb") as file:
                tar.addfile(header, file)
    context.seek(0)
    output = list(api.build(fileobj=context, custom_context=True, tag=name, rm=True, decode=True))
    errors = [message["error"] for message in output if "error" in message]
    assert not errors, errors
