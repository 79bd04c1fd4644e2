"""Provides the application's base image, and the source, the Dockerfile and the Compose file of each version."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

from tests.careless.site_file import BRIEF_LIFE_S, OTHER_PORT, PORT, SLOW_START_S, Behavior, SiteFile
from tests.lab.host import run_long
from tests.lab.images import Image, build_image, unpack_packages

BASE_IMAGE = "web-servers:lab"
SERVERS = {
    "gunicorn": "gunicorn --threads=64 --bind={host}:{port} shop",
    "node": "node shop.js",
}
"""The command of each server. It runs as process 1, so Node ignores the stop signal."""


def build_base_image() -> Image:
    def fill(root: Path) -> None:
        unpack_packages(root, "gunicorn nodejs bash")
        run_long("chroot", str(root), "/usr/bin/python3", "-I", "-m", "compileall", "-q", "/usr/lib")

    return build_image(BASE_IMAGE, fill)


def write_project(directory: Path, server: str, file: SiteFile, orders_host: str) -> None:
    directory.mkdir(parents=True, exist_ok=True)
    for name in ("shop.py", "shop.js"):
        shutil.copy(Path(__file__).with_name(name), directory)
    (directory / "Dockerfile").write_text(_render_dockerfile(server, file, orders_host))
    source = {"image": "registry.test/missing"} if file.behavior is Behavior.NO_IMAGE else {"build": "."}
    (directory / "compose.yaml").write_text(file.render(source))


def _render_dockerfile(server: str, file: SiteFile, orders_host: str) -> str:
    host = "127.0.0.1" if file.behavior is Behavior.LOOPBACK else "0.0.0.0"
    port = OTHER_PORT if file.behavior is Behavior.WRONG_PORT else PORT
    command = "sleep infinity" if file.behavior is Behavior.HANG else SERVERS[server].format(host=host, port=port)
    lines = [
        f"FROM {BASE_IMAGE}",
        "COPY shop.py shop.js /app/",
        "WORKDIR /app",
        f"ENV VERSION={file.version} BEHAVIOR={file.behavior} BIND_HOST={host} BIND_PORT={port}",
        f"ENV ORDERS_HOST={orders_host} SLOW_START_S={SLOW_START_S} BRIEF_LIFE_S={BRIEF_LIFE_S}",
        f"CMD {json.dumps(command.split())}",
    ]
    if file.behavior is Behavior.UNHEALTHY:
        lines.append("HEALTHCHECK --interval=2s CMD false")
    elif file.has_health_check:
        lines.append(f"HEALTHCHECK --interval=3s --start-period=1m CMD bash -c ': </dev/tcp/127.0.0.1/{port}'")
    return "\n".join(lines)
