"""Builds everything that the journey needs: the lab's machines, the Internet's servers, and three images.

Each part is rebuilt whenever its recipe changes. The images stand in for the official ones, because no registry may be
reachable. They consist of the files of Debian's packages. Other labs also build the Debian package with `Artifacts`.
"""

from __future__ import annotations

import hashlib
import json
import platform
import re
import shutil
import sys
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from attrs import frozen

from tests.lab.machines import APT_INSTALL, ROOT, debootstrap, prepare_apt, run_in_tree, run_long
from tests.lab.servers import TREES
from tests.lab.trees import Tree, build_tree, download_wheels

HERE = Path(__file__).parent
SUITE = "trixie"
INTERNET_PACKAGES = "pebble haproxy"
SEAWEEDFS = "seaweedfs=4.18"
PACKAGE_SOURCES = ("swarm", "packaging", "pyproject.toml", "constraints.txt")
UNUSED_IN_IMAGES = re.compile(r"libllvm|libz3|libperl|perl|locales|libc-l10n|dpkg|debconf|postgresql-.*common|systemd")
"""Matches the dependencies that only package management and PostgreSQL's JIT compiler need."""
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
PGDATA = "/var/lib/postgresql/data"
MANIFEST_TYPE = "application/vnd.docker.distribution.manifest.v2+json"
ARCHITECTURE = {"x86_64": "amd64", "aarch64": "arm64"}.get(platform.machine(), platform.machine())


@frozen
class Artifacts:
    """The directory that caches everything that is built."""

    folder: Path

    @property
    def tree(self) -> Path:
        return self.folder / "trees" / SUITE

    @property
    def package(self) -> Path:
        return next((self.folder / "package").glob("*.deb"))

    @property
    def registry(self) -> Path:
        """The images, as files under the paths of the registry's HTTP API."""
        return self.folder / "registry"

    @property
    def programs(self) -> Path:
        """The directory with `weed`, unless the host has it."""
        return self.folder / "seaweedfs/bin"

    def build(self, requirements: Sequence[str]) -> None:
        """Build what is missing or outdated, side by side. `requirements` are the application's Python packages."""
        recipe = (Path(__file__), HERE.parent / "postgres-entrypoint.sh", *requirements)
        with ThreadPoolExecutor() as threads:
            jobs = [
                threads.submit(build_tree, TREES, Tree.WORKSTATION),
                threads.submit(self._rebuild, "trees", recipe, lambda: self._build_debian(requirements)),
            ]
            if not shutil.which("weed"):
                jobs.append(threads.submit(self._rebuild, "seaweedfs", [SEAWEEDFS], self._install_seaweedfs))
        for job in jobs:
            job.result()

    def _rebuild(self, name: str, inputs: Iterable[Path | str], build: Callable[[], None]) -> None:
        """Replace the directory `name` by calling `build`, unless it was completed from the same inputs."""
        digest = hashlib.sha256()
        for item in inputs:
            if isinstance(item, str):
                digest.update(item.encode())
            elif item.is_file() and item.suffix != ".pyc":
                digest.update(bytes(item.relative_to(ROOT)) + item.read_bytes())
        stamp = self.folder / name / ".inputs"
        if not stamp.exists() or stamp.read_text() != digest.hexdigest():
            shutil.rmtree(stamp.parent, ignore_errors=True)
            build()
            stamp.write_text(digest.hexdigest())

    def _build_package(self) -> None:
        run_long("env", f"PYTHON={sys.executable}", f"{ROOT}/packaging/build", "--quick", f"{self.folder}/package")

    def _install_seaweedfs(self) -> None:
        run_long("micromamba", "create", "-q", "-y", "-p", str(self.programs.parent), "-c", "conda-forge", SEAWEEDFS)

    def _build_debian(self, requirements: Sequence[str]) -> None:
        """Build the tree of the Internet's servers, and the images with the help of its `apt-get`."""
        shutil.rmtree(self.registry, ignore_errors=True)
        wheels = self.tree.with_name("wheels")
        with ThreadPoolExecutor() as threads:
            download = threads.submit(download_wheels, wheels, "pip", *requirements)
            debootstrap(self.tree)
            prepare_apt(self.tree)
            installation = threads.submit(run_in_tree, self.tree, f"{APT_INSTALL} {INTERNET_PACKAGES}")
            download.result()
            self._build_python_image(wheels)
            self._build_postgres_image()
            self._build_busybox_image()
            installation.result()

    def _build_python_image(self, wheels: Path) -> None:
        """Build an image whose `pip` installs from the wheels that it contains."""
        root = self._unpack_packages("python3")
        (root / "usr/lib/python3.13/EXTERNALLY-MANAGED").unlink()
        (root / "usr/local/bin/python").symlink_to("/usr/bin/python3")
        shutil.move(wheels, root / "wheels")
        (root / "etc/pip.conf").write_text("[global]\nno-index = true\nfind-links = /wheels\n")
        pip = next(root.glob("wheels/pip-*.whl")).relative_to(root)
        run_long("env", "-i", f"PATH={PATH}", "chroot", str(root), "python", f"/{pip}/pip", "install", "pip")
        self._publish(root, "python", "3.13-slim", {"Env": [f"PATH={PATH}"], "Cmd": ["python3"]})

    def _build_postgres_image(self) -> None:
        root = self._unpack_packages("postgresql-17")
        shutil.rmtree(root / "usr/lib/postgresql/17/lib/bitcode", ignore_errors=True)
        for directory in (PGDATA, "/var/run/postgresql"):
            (root / directory.lstrip("/")).mkdir(parents=True)
        shutil.copy(HERE.parent / "postgres-entrypoint.sh", root / "usr/local/bin/docker-entrypoint.sh")
        config = {
            "Env": [f"PATH={PATH}:/usr/lib/postgresql/17/bin", f"PGDATA={PGDATA}"],
            "Entrypoint": ["docker-entrypoint.sh"],
            "Cmd": ["postgres"],
            "Volumes": {PGDATA: {}},
            "ExposedPorts": {"5432/tcp": {}},
            "StopSignal": "SIGINT",
        }
        self._publish(root, "postgres", "17", config)

    def _build_busybox_image(self) -> None:
        root = self._unpack_packages("busybox")
        run_long("chroot", str(root), "/usr/bin/busybox", "--install", "-s", "/usr/local/bin")
        self._publish(root, "busybox", "latest", {"Env": [f"PATH={PATH}"], "Cmd": ["sh"]})

    def _unpack_packages(self, package: str) -> Path:
        """Return a new root file system with the files of a Debian package, its dependencies and a shell."""
        root = self.tree.with_name(package)
        for directory in ("etc", "tmp", "root", "usr/local/bin"):
            (root / directory).mkdir(parents=True)
        (root / "tmp").chmod(0o1777)
        for name in ("bin", "lib", "lib64", "sbin"):
            (root / name).symlink_to(f"usr/{name}")
        (root / "etc/passwd").write_text(
            "root:x:0:0::/root:/bin/sh\npostgres:x:999:999::/tmp:/bin/sh\nnobody:x:65534:65534::/nonexistent:/bin/false\n"
        )
        (root / "etc/group").write_text("root:x:0:\npostgres:x:999:\nnogroup:x:65534:\n")
        # With an empty status file, apt lists all dependencies, and does not touch the installation that runs beside it.
        apt = "apt-get -qq -o Dir::State::status=/dev/null -o Dir::Cache=/tmp -o Debug::NoLocking=true"
        plan = run_in_tree(self.tree, f"{apt} install --simulate --no-install-recommends {package} dash coreutils")
        names = [name for name in re.findall(r"^Inst (\S+)", plan, re.MULTILINE) if not UNUSED_IN_IMAGES.match(name)]
        run_in_tree(self.tree, f"mkdir /tmp/{package} && cd /tmp/{package} && {apt} download {' '.join(names)}")
        unpack = 'dpkg-deb --fsys-tarfile "$0" | tar -x --keep-directory-symlink -C "$1"'
        for archive in (self.tree / "tmp" / package).glob("*.deb"):
            run_long("bash", "-o", "pipefail", "-c", unpack, str(archive), str(root))
        for unused in ("usr/share/doc", "usr/share/info", "usr/share/locale", "usr/share/man"):
            shutil.rmtree(root / unused, ignore_errors=True)
        return root

    def _publish(self, root: Path, name: str, tag: str, config: dict[str, Any]) -> None:
        """Turn a root file system into an image with one uncompressed layer, in the registry's directory."""
        repository = self.registry / "v2/library" / name
        archive = root.with_suffix(".tar")
        run_long("tar", "--create", "--numeric-owner", "--file", str(archive), "--directory", str(root), ".")
        layer = _store(repository / "blobs", archive.read_bytes(), "application/vnd.docker.image.rootfs.diff.tar")
        rootfs = {"type": "layers", "diff_ids": [layer["digest"]]}
        image = json.dumps({"architecture": ARCHITECTURE, "os": "linux", "config": config, "rootfs": rootfs})
        described = _store(repository / "blobs", image.encode(), "application/vnd.docker.container.image.v1+json")
        manifest = json.dumps({"schemaVersion": 2, "mediaType": MANIFEST_TYPE, "config": described, "layers": [layer]})
        digest = _store(repository / "manifests", manifest.encode(), MANIFEST_TYPE)["digest"]
        (repository / "manifests" / tag).symlink_to(digest)
        archive.unlink()
        shutil.rmtree(root)


def _store(directory: Path, content: bytes, media_type: str) -> dict[str, Any]:
    """Write `content` to a file that is named after its digest, and return its descriptor."""
    digest = f"sha256:{hashlib.sha256(content).hexdigest()}"
    directory.mkdir(parents=True, exist_ok=True)
    (directory / digest).write_bytes(content)
    return {"mediaType": media_type, "size": len(content), "digest": digest}
