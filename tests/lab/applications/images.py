"""Gives a machine the images of the applications, whose programs come from Debian and conda-forge.

Their entry points, variables and data directories follow the conventions of the official images.
"""

from __future__ import annotations

import shutil
import tempfile
from pathlib import Path

from tests.lab.careless.images import build_mariadb, commit_variant
from tests.lab.host import run_long
from tests.lab.images import Image, build_image, build_nginx, build_postgres
from tests.lab.machines import Node
from tests.lab.trees import bootstrap, derive_tree, run_in_tree

ENTRYPOINTS = Path(__file__).with_name("entrypoints")
PACKAGES = "apache2 libapache2-mod-php php-xml wordpress miniflux git"
GITEA = "gitea=1.25.5"
APPLICATIONS = {
    "wordpress": ("EXPOSE 80", "STOPSIGNAL SIGWINCH"),
    "miniflux": ("EXPOSE 8080",),
    "gitea": ("VOLUME /data", "EXPOSE 3000"),
}
"""The Dockerfile instructions of each image, other than its entry point."""


def create_images(node: Node, tag: str) -> None:
    """Create the images on a machine, as if they had been built there. The variable `RELEASE` holds the tag."""
    base, release = _build_base(), f"ENV RELEASE={tag}"
    servers = {"mariadb": build_mariadb(), "postgres": build_postgres(), "nginx": build_nginx()}
    node.load_images(base, *servers.values())
    for name, image in servers.items():
        commit_variant(node, image, f"{name}:{tag}", release)
    for name, instructions in APPLICATIONS.items():
        entry_point = f'ENTRYPOINT ["sh", "/usr/local/lib/entrypoints/{name}.sh"]'
        commit_variant(node, base, f"{name}:{tag}", release, entry_point, *instructions)


def _build_base() -> Image:
    """Return the file system that the applications share. Apache and PHP only work after their installation scripts."""
    tree = derive_tree("applications", bootstrap(), PACKAGES)

    def fill(root: Path) -> None:
        run_long("cp", "--archive", f"{tree}/.", str(root))
        run_in_tree(root, "useradd --uid 1000 git && rm -rf /var/lib/apt /usr/share/doc /usr/share/locale")
        shutil.copytree(ENTRYPOINTS, root / "usr/local/lib/entrypoints")
        with tempfile.TemporaryDirectory() as scratch:
            run_long("micromamba", "create", "-qy", "-p", f"{scratch}/gitea", "-c", "conda-forge", "--no-deps", GITEA)
            shutil.copy(f"{scratch}/gitea/bin/gitea", root / "usr/local/bin")

    return build_image("applications:lab", fill, tree, GITEA, ENTRYPOINTS, Cmd=["serve"])
