"""Builds the machines' tree for the real applications, and creates the applications' images.

No registry may be reachable, so the programs come from Debian and conda-forge. The images share one file system. Their
entry points, variables and data directories follow the conventions of the official images.
"""

from __future__ import annotations

import shutil
import tempfile
from pathlib import Path

from tests.careless.build import IMAGE_ARCHIVE, MACHINE_PACKAGES, build_tree
from tests.careless.lab import IMAGE_PATH
from tests.lab.machines import APT_INSTALL, Node, run_in_tree, run_long

ENTRYPOINTS = Path(__file__).with_name("entrypoints")
PACKAGES = "apache2 libapache2-mod-php php-xml wordpress mariadb-server postgresql-17 miniflux nginx git"
GITEA = "gitea=1.25.5"
BASE_IMAGE = "debian:lab"
IMAGES = {
    "wordpress": ("EXPOSE 80", "STOPSIGNAL SIGWINCH"),
    "mariadb": ("VOLUME /var/lib/mysql",),
    "postgres": ("VOLUME /var/lib/postgresql/data", "STOPSIGNAL SIGINT"),
    "miniflux": ("EXPOSE 8080",),
    "gitea": ("VOLUME /data", "EXPOSE 3000"),
    "nginx": ("EXPOSE 80", "STOPSIGNAL SIGQUIT"),
}
"""The Dockerfile instructions of each image, other than its entry point."""


def build_application_tree(folder: Path) -> Path:
    packages = f"{MACHINE_PACKAGES} docker-compose restic"
    return build_tree(folder, _install_applications, packages, Path(__file__), *sorted(ENTRYPOINTS.iterdir()))


def _install_applications(tree: Path) -> None:
    run_in_tree(tree, f"{APT_INSTALL} {PACKAGES} && adduser --uid 1000 --disabled-password --comment '' git")
    shutil.copytree(ENTRYPOINTS, tree / "usr/local/lib/entrypoints")
    with tempfile.TemporaryDirectory() as scratch:
        run_long("micromamba", "create", "-q", "-y", "-p", f"{scratch}/gitea", "-c", "conda-forge", "--no-deps", GITEA)
        shutil.copy(f"{scratch}/gitea/bin/gitea", tree / "usr/local/bin")


def create_images(node: Node, tag: str) -> None:
    """Create the images on a machine, as if they had been built there. The variable `RELEASE` holds the tag."""
    node.run("docker", "import", f"--change=ENV PATH={IMAGE_PATH}", f"/{IMAGE_ARCHIVE}", BASE_IMAGE)
    container = node.run("docker", "create", BASE_IMAGE, "serve")
    for name, instructions in IMAGES.items():
        changes = (*instructions, f"ENV RELEASE={tag}", f'ENTRYPOINT ["sh", "/usr/local/lib/entrypoints/{name}.sh"]')
        node.run("docker", "commit", *(f"--change={line}" for line in changes), container, f"{name}:{tag}")
    node.run("docker", "rm", container)
