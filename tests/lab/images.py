"""Builds stand-ins for Docker's official images from packages, mostly Debian 13's, as the lab reaches no registry.

Each has the entry point, variables, volumes and stop signal that the official image documents, as far as tests use them.
"""

from __future__ import annotations

import hashlib
import json
import platform
import re
import shutil
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

from attrs import frozen

from tests.lab.cache import build_once
from tests.lab.host import ROOT, run_long
from tests.lab.trees import APT_UPDATE, INSIDE, bootstrap, download_wheels, run_in_tree

PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
PGDATA = "/var/lib/postgresql/data"
POSTGRES_HA = ROOT / "examples/postgres-ha"
MANIFEST_TYPE = "application/vnd.docker.distribution.manifest.v2+json"
_ARCHITECTURE = {"x86_64": "amd64", "aarch64": "arm64"}.get(platform.machine(), platform.machine())
_UNUSED_PACKAGES = re.compile(r"libllvm|libz3|libperl|perl|locales|libc-l10n|dpkg|debconf|postgresql-.*common|systemd")
"""Matches the dependencies that only package management and PostgreSQL's JIT compiler need."""


@frozen
class Image:
    """An image with one uncompressed layer."""

    reference: str
    folder: Path
    """The directory with `blobs` and `manifests`, as in a repository of the registry's HTTP API."""

    @property
    def archive(self) -> Path:
        """The file for `docker load`."""
        return self.folder / "image.tar"


def build_image(reference: str, fill: Callable[[Path], object], *inputs: object, **config: Any) -> Image:
    """Return the image whose root file system `fill` writes. `config` has the keys of an OCI image configuration."""

    def build(folder: Path) -> None:
        (folder / "root").mkdir()
        fill(folder / "root")
        _publish(Image(reference, folder), {"Env": [f"PATH={PATH}"], **config})
        shutil.rmtree(folder / "root")

    name = "image-" + re.sub(r"\W", "-", reference)
    return Image(reference, build_once(name, build, fill, config, unpack_packages, _publish, *inputs))


def build_busybox(reference: str = "busybox:lab") -> Image:
    def fill(root: Path) -> None:
        unpack_packages(root, "busybox", shell="")
        run_long("chroot", str(root), "/usr/bin/busybox", "--install", "-s", "/usr/bin")

    return build_image(reference, fill, Cmd=["sh"])


def build_python(*requirements: str) -> Image:
    """Return `python:3.15-slim`, whose `pip` can install these requirements from the wheels that it contains.

    Debian 13 has an older Python, so this needs `micromamba`.
    """

    def fill(root: Path) -> None:
        unpack_packages(root, "libc6 netbase tzdata media-types")
        prefix = root / "usr/local"
        shutil.rmtree(prefix)
        options = ("--yes", "--quiet", "--always-copy", f"--prefix={prefix}", "--relocate-prefix=/usr/local")
        run_long("micromamba", "create", *options, "--channel", "conda-forge", "python=3.15", "pip")
        unused = "conda-meta include share *-linux-gnu bin/*-linux-gnu-* lib/*.a lib/tcl* lib/tk* lib/libpython*"
        run_long("sh", "-c", f'cd "$0" && rm -rf {unused} && strip bin/python3.15 lib/*/lib-dynload/*', str(prefix))
        download_wheels(root / "wheels", "pip", *requirements, python="3.15")
        (root / "etc/pip.conf").write_text("[global]\nno-index = true\nfind-links = /wheels\n")
        run_long("env", "-i", f"PATH={PATH}", "chroot", str(root), "python", "-m", "compileall", "-q", "/usr/local/lib")

    return build_image("python:3.15-slim", fill, requirements, Cmd=["python3"])


def build_postgres() -> Image:
    entry_point = Path(__file__).with_name("postgres-entrypoint.sh")

    def fill(root: Path) -> None:
        unpack_packages(root, "postgresql-17", user="postgres")
        shutil.rmtree(root / "usr/lib/postgresql/17/lib/bitcode", ignore_errors=True)
        for directory in (PGDATA, "/var/run/postgresql", "/docker-entrypoint-initdb.d"):
            (root / directory.lstrip("/")).mkdir(parents=True)
        shutil.copy(entry_point, root / "usr/local/bin/docker-entrypoint.sh")

    return build_image(
        "postgres:17",
        fill,
        entry_point,
        Env=[f"PATH={PATH}:/usr/lib/postgresql/17/bin", f"PGDATA={PGDATA}"],
        Entrypoint=["docker-entrypoint.sh"],
        Cmd=["postgres"],
        Volumes={PGDATA: {}},
        ExposedPorts={"5432/tcp": {}},
        StopSignal="SIGINT",
    )


def build_postgres_18() -> Image:
    """Return the next major version, which has another volume and data directory. It needs `micromamba`."""
    entry_point, prefix = Path(__file__).with_name("postgres-entrypoint.sh"), "/usr/lib/postgresql/18"

    def fill(root: Path) -> None:
        unpack_packages(root, "libc6", user="postgres")
        options = ("--yes", "--quiet", "--always-copy", f"--prefix={root}{prefix}", f"--relocate-prefix={prefix}")
        run_long("micromamba", "create", *options, "--channel", "conda-forge", "postgresql=18")
        for directory in ("/var/lib/postgresql", "/var/run/postgresql", "/docker-entrypoint-initdb.d"):
            (root / directory.lstrip("/")).mkdir(parents=True)
        shutil.copy(entry_point, root / "usr/local/bin/docker-entrypoint.sh")

    return build_image(
        "postgres:18",
        fill,
        entry_point,
        Env=[f"PATH={PATH}:{prefix}/bin", "PG_MAJOR=18", "PGDATA=/var/lib/postgresql/18/docker"],
        Entrypoint=["docker-entrypoint.sh"],
        Cmd=["postgres"],
        Volumes={"/var/lib/postgresql": {}},
        ExposedPorts={"5432/tcp": {}},
        StopSignal="SIGINT",
    )


def build_postgres_ha_base() -> Image:
    """Return the base image on which a machine can build `examples/postgres-ha` from its real Dockerfile.

    The Dockerfile's first `RUN` has already run in it, with Debian's archive. Repeating that installs nothing.
    """
    dockerfile = (POSTGRES_HA / "Dockerfile").read_text().replace("\\\n", "")
    reference, install = (re.findall(rf"^{word} (.+)", dockerfile, re.MULTILINE)[0] for word in ("FROM", "RUN"))
    unused = "usr/share/doc usr/share/man usr/share/locale usr/lib/*/libLLVM* usr/lib/*/libz3* var/cache/apt"

    def fill(root: Path) -> None:
        run_long("cp", "--archive", f"{bootstrap()}/.", str(root))
        run_in_tree(root, f"echo 'Acquire::Check-Valid-Until false;' >/etc/apt/apt.conf.d/lab && {install}")
        run_in_tree(root, f"rm -rf {unused} usr/lib/postgresql/*/lib/bitcode")
        for program in ("apt-get", "useradd", "localedef"):
            (root / "usr/local/bin" / program).symlink_to("/usr/bin/true")

    return build_image(reference, fill, install, unused, Cmd=["bash"])


def build_redis() -> Image:
    def fill(root: Path) -> None:
        unpack_packages(root, "redis-server", user="redis")
        (root / "data").mkdir()
        # The official build has protected mode off. A configuration file must be the first argument.
        (root / "usr/local/bin/docker-entrypoint.sh").write_text(
            "#!/bin/sh\n"
            'case $1 in -* | *.conf) set -- redis-server "$@" ;; esac\n'
            '[ "$1" = redis-server ] || exec "$@"\n'
            "chown redis:redis .\n"
            'exec chroot --skip-chdir --userspec=redis:redis / "$@" --protected-mode no\n'
        )
        (root / "usr/local/bin/docker-entrypoint.sh").chmod(0o755)

    config = {"WorkingDir": "/data", "Volumes": {"/data": {}}, "ExposedPorts": {"6379/tcp": {}}}
    return build_image("redis:8.0", fill, Entrypoint=["docker-entrypoint.sh"], Cmd=["redis-server"], **config)


def build_nginx() -> Image:
    def fill(root: Path) -> None:
        unpack_packages(root, "nginx", user="nginx")
        (root / "etc/nginx/nginx.conf").write_text(
            "user nginx; pid /tmp/nginx.pid; error_log stderr notice; events {}\n"
            "http { include mime.types; access_log /dev/stdout; include conf.d/*.conf; }\n"
        )

    command = ["nginx", "-g", "daemon off;"]
    return build_image("nginx:1.26", fill, Cmd=command, ExposedPorts={"80/tcp": {}}, StopSignal="SIGQUIT")


def unpack_packages(root: Path, packages: str, *, user: str = "app", shell: str = "dash coreutils") -> None:
    """Fill an empty directory with the files of Debian packages and their dependencies. `user` gets the ID 999."""
    for directory in ("etc", "tmp", "root", "usr/local/bin"):
        (root / directory).mkdir(parents=True)
    (root / "tmp").chmod(0o1777)
    for name in ("bin", "lib", "lib64", "sbin"):
        (root / name).symlink_to(f"usr/{name}")
    (root / "etc/passwd").write_text(
        f"root:x:0:0::/root:/bin/sh\n{user}:x:999:999::/tmp:/bin/sh\nnobody:x:65534:65534::/nonexistent:/bin/false\n"
    )
    (root / "etc/group").write_text(f"root:x:0:\n{user}:x:999:\nnogroup:x:65534:\n")
    with tempfile.TemporaryDirectory() as downloads:
        _download_packages(downloads, f"{packages} {shell}")
        unpack = 'dpkg-deb --fsys-tarfile "$0" | tar -x --keep-directory-symlink -C "$1"'
        for archive in sorted(Path(downloads).glob("*.deb")):
            run_long("bash", "-o", "pipefail", "-c", unpack, str(archive), str(root))
    for unused in ("doc", "info", "locale", "man"):
        shutil.rmtree(root / "usr/share" / unused, ignore_errors=True)


def _download_packages(directory: str, packages: str) -> None:
    """Download packages and all their dependencies with the apt of Debian 13's tree, without changing that tree."""
    enter = ("unshare", "--mount", "sh", "-c", f'mount --bind "$1" "$0/tmp" && shift && {INSIDE}', str(bootstrap()))
    # With an empty status file, apt lists all dependencies.
    options = "-o Dir::State::status=/dev/null -o Dir::State::lists=/tmp/lists -o Dir::Cache=/tmp -o Dir::Log=/tmp"

    def run_apt(line: str) -> str:
        return run_long(*enter, directory, "sh", "-c", f"cd /tmp && {line} {options} -o APT::Sandbox::User=root")

    run_apt(f"cp -a /var/lib/apt/lists . && {APT_UPDATE}")
    plan = run_apt(f"apt-get install --simulate --no-install-recommends {packages}")
    names = [name for name in re.findall(r"^Inst (\S+)", plan, re.MULTILINE) if not _UNUSED_PACKAGES.match(name)]
    run_apt(f"apt-get download {' '.join(names)}")


def _publish(image: Image, config: dict[str, Any]) -> None:
    """Write the image's blobs, manifest and archive from the file system in its directory `root`."""
    blobs, manifests = image.folder / "blobs", image.folder / "manifests"
    run_long("tar", "--create", "--numeric-owner", f"--file={image.archive}", f"--directory={image.folder}/root", ".")
    layer = _store(blobs, image.archive.read_bytes(), "application/vnd.docker.image.rootfs.diff.tar")
    rootfs = {"type": "layers", "diff_ids": [layer["digest"]]}
    text = json.dumps({"architecture": _ARCHITECTURE, "os": "linux", "config": config, "rootfs": rootfs})
    described = _store(blobs, text.encode(), "application/vnd.docker.container.image.v1+json")
    manifest = json.dumps({"schemaVersion": 2, "mediaType": MANIFEST_TYPE, "config": described, "layers": [layer]})
    digest = _store(manifests, manifest.encode(), MANIFEST_TYPE)["digest"]
    (manifests / image.reference.rpartition(":")[2]).symlink_to(digest)
    index = [{"Config": described["digest"], "RepoTags": [image.reference], "Layers": [layer["digest"]]}]
    (blobs / "manifest.json").write_text(json.dumps(index))
    run_long("tar", "--create", f"--file={image.archive}", f"--directory={blobs}", ".")


def _store(directory: Path, content: bytes, media_type: str) -> dict[str, Any]:
    """Write `content` to a file that is named after its digest, and return its descriptor."""
    digest = f"sha256:{hashlib.sha256(content).hexdigest()}"
    directory.mkdir(exist_ok=True)
    (directory / digest).write_bytes(content)
    return {"mediaType": media_type, "size": len(content), "digest": digest}
