"""Builds what the virtual servers need: a Debian 13 disk image, two container images, and two Debian packages.

One package is built from the checkout, and the other from the last release's commit. The disk image has neither, so
it is reused until this file or `constraints.txt` changes.
"""

from __future__ import annotations

import json
import shutil
import sys
import tempfile
import tomllib
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from attrs import frozen

from tests.integration.test_live_upgrade import RELEASED_COMMIT
from tests.lab.journey.build import PACKAGE_SOURCES, Artifacts
from tests.lab.machines import APT_INSTALL, ROOT, debootstrap, prepare_apt, run_in_tree, run_long
from tests.lab.trees import download_wheels

PACKAGES = (
    "linux-image-amd64 initramfs-tools zstd systemd-sysv systemd-resolved libpam-systemd dbus udev apparmor "
    "openssh-server linux-sysctl-defaults docker.io docker-cli iptables busybox-static curl procps postgresql-client-17 "
    "ca-certificates haproxy iproute2 nftables restic wireguard-tools wireguard-go python3-venv"
)
SYSTEM_FILES = {
    # The default initramfs has every disk driver, and is slow both to build and to unpack.
    "etc/initramfs-tools/conf.d/servers": "MODULES=list\n",
    "usr/share/initramfs-tools/modules.d/servers": "virtio_pci\nvirtio_blk\ncrc32c\next4\n",
    "etc/fstab": "/dev/vda / ext4 defaults 0 0\n",
    "etc/pip.conf": "[global]\nno-index = true\nfind-links = /srv/wheels\n",
}
CONFIGURE_SYSTEM = """set -e
systemctl enable systemd-networkd systemd-network-generator nftables
systemctl mask apt-daily.timer apt-daily-upgrade.timer e2scrub_reap.service getty.target
apt-get clean
rm -f /etc/hostname /var/lib/dbus/machine-id /var/lib/apt/lists/*_* /usr/sbin/policy-rc.d
ln -sf ../run/systemd/resolve/stub-resolv.conf /etc/resolv.conf
echo '127.0.0.1 localhost' >/etc/hosts
: >/etc/machine-id
ssh-keygen -q -t ed25519 -N '' -C servers -f /root/key
install -D -m 600 /root/key.pub /root/.ssh/authorized_keys
"""
CONTAINER_IMAGES = {"busybox": "lab", "postgres": "17"}
"""The tag of each image. The servers have an archive of it for `docker load` in /root/NAME.tar."""


@frozen
class ServerArtifacts(Artifacts):
    """The directory that caches everything that is built. `disk` is made from the files of `tree`."""

    @property
    def disk(self) -> Path:
        return self.tree.with_name("disk")

    @property
    def key(self) -> Path:
        """The private SSH key with which root logs in."""
        return self.tree.with_name("key")

    @property
    def released_package(self) -> Path:
        return next((self.folder / "released").glob("*.deb"))

    def build_all(self) -> None:
        """Build what is missing or outdated, side by side."""
        recipe = (Path(__file__), ROOT / "constraints.txt", ROOT / "tests/lab/postgres-entrypoint.sh")
        with ThreadPoolExecutor() as threads:
            jobs = [
                threads.submit(self._rebuild, "trees", recipe, self._build_disk),
                threads.submit(self._build_packages),
            ]
        for job in jobs:
            job.result()

    def _build_packages(self) -> None:
        sources = (path for name in PACKAGE_SOURCES for path in (ROOT / name, *sorted((ROOT / name).rglob("*"))))
        self._rebuild("released", [RELEASED_COMMIT], self._build_released_package)
        self._rebuild("package", sources, self._build_package)

    def _build_released_package(self) -> None:
        with tempfile.TemporaryDirectory(prefix="swarm-released-") as source:
            extract = 'git -C "$0" archive "$1" | tar -x -C "$2"'
            run_long("bash", "-o", "pipefail", "-c", extract, str(ROOT), RELEASED_COMMIT, source)
            run_long(
                "env", f"PYTHON={sys.executable}", f"{source}/packaging/build", "--quick", f"{self.folder}/released"
            )

    def _build_disk(self) -> None:
        shutil.rmtree(self.registry, ignore_errors=True)
        debootstrap(self.tree)
        prepare_apt(self.tree)
        self._build_postgres_image()
        for name, text in SYSTEM_FILES.items():
            (self.tree / name).parent.mkdir(parents=True, exist_ok=True)
            (self.tree / name).write_text(text)
        run_in_tree(self.tree, f"{APT_INSTALL} {PACKAGES}")
        requirements = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
        download_wheels(self.tree / "srv/wheels", f"--constraint={ROOT}/constraints.txt", *requirements)
        self._build_busybox_image()
        for name, tag in CONTAINER_IMAGES.items():
            self._write_image_archive(name, tag)
        run_in_tree(self.tree, CONFIGURE_SYSTEM)
        (self.tree / "root/key").rename(self.key)
        run_long("mke2fs", "-q", "-t", "ext4", "-E", "lazy_itable_init=0", "-d", str(self.tree), str(self.disk), "16G")
        (self.tree / "etc/resolv.conf").unlink()  # A lab machine that boots from the tree has no resolved.

    def _build_busybox_image(self) -> None:
        root = self.tree.with_name("busybox")
        for directory in ("bin", "tmp"):
            (root / directory).mkdir(parents=True)
        shutil.copy(self.tree / "usr/bin/busybox", root / "bin")
        run_long("chroot", str(root), "/bin/busybox", "--install", "-s", "/bin")
        self._publish(root, "busybox", "lab", {"Env": ["PATH=/bin"], "Cmd": ["sh"]})

    def _write_image_archive(self, name: str, tag: str) -> None:
        """Convert a published image to an archive in the tree."""
        repository = self.registry / "v2/library" / name
        manifest = json.loads((repository / "manifests" / tag).read_text())
        layers = [layer["digest"] for layer in manifest["layers"]]
        index = [{"Config": manifest["config"]["digest"], "RepoTags": [f"{name}:{tag}"], "Layers": layers}]
        (repository / "blobs/manifest.json").write_text(json.dumps(index))
        run_long("tar", "--create", f"--file={self.tree}/root/{name}.tar", f"--directory={repository}/blobs", ".")
