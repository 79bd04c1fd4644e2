"""Builds what the handover scenario needs: the Debian packages of the last release and of the checkout, and two images."""

from __future__ import annotations

import shutil
from pathlib import Path

from attrs import frozen

from tests.lab.journey.build import PATH
from tests.lab.machines import ROOT, debootstrap, prepare_apt
from tests.lab.qemu.build import ServerArtifacts

IMAGES = {"postgres": "17", "python": "lab"}
"""The tag of each image. The Python image has psycopg2."""


@frozen
class HandoverArtifacts(ServerArtifacts):
    def build_all(self) -> None:
        """Build what is missing or outdated."""
        self._rebuild("trees", (Path(__file__), ROOT / "tests/lab/postgres-entrypoint.sh"), self._build_images)
        self._build_packages()

    def get_image_archive(self, name: str) -> Path:
        return self.tree / f"root/{name}.tar"

    def _build_images(self) -> None:
        shutil.rmtree(self.registry, ignore_errors=True)
        debootstrap(self.tree)
        prepare_apt(self.tree)
        self._build_postgres_image()
        self._publish(self._unpack_packages("python3-psycopg2"), "python", "lab", {"Env": [f"PATH={PATH}"]})
        for name, tag in IMAGES.items():
            self._write_image_archive(name, tag)
