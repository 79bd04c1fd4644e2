"""Describes the emulated server's disk: Debian 13 with its kernel and systemd, and container images, but no swarm."""

from __future__ import annotations

import shutil
from pathlib import Path

from tests.lab.cache import build_once
from tests.lab.host import ROOT, run_long
from tests.lab.images import build_busybox, build_postgres
from tests.lab.trees import APT_INSTALL, bootstrap, derive_tree, download_wheels, list_requirements, run_in_tree

PACKAGES = (
    "linux-image-amd64 initramfs-tools zstd systemd-sysv systemd-resolved libpam-systemd dbus udev apparmor "
    "openssh-server linux-sysctl-defaults docker.io docker-cli iptables busybox-static curl procps postgresql-client-17 "
    "haproxy iproute2 nftables restic wireguard-tools wireguard-go python3-venv"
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
rm /etc/dpkg/dpkg.cfg.d/lab # What dpkg installs must survive a power cut.
ln -sf ../run/systemd/resolve/stub-resolv.conf /etc/resolv.conf
echo '127.0.0.1 localhost' >/etc/hosts
: >/etc/machine-id
ssh-keygen -q -t ed25519 -N '' -C servers -f /root/key
install -D -m 600 /root/key.pub /root/.ssh/authorized_keys
"""


def build_server_tree() -> Path:
    """Return the files of the disk. /root has the images as NAME.tar, and the SSH key `key`, with which root logs in."""
    archives = {"busybox": build_busybox().archive, "postgres": build_postgres().archive}
    constraints, requirements = ROOT / "constraints.txt", list_requirements()

    def configure(tree: Path) -> None:
        for name, text in SYSTEM_FILES.items():
            (tree / name).parent.mkdir(parents=True, exist_ok=True)
            (tree / name).write_text(text)
        run_in_tree(tree, f"{APT_INSTALL} {PACKAGES}")  # Only now, because this builds the initramfs.
        download_wheels(tree / "srv/wheels", f"--constraint={constraints}", *requirements)
        for name, archive in archives.items():
            shutil.copy(archive, tree / f"root/{name}.tar")
        run_in_tree(tree, CONFIGURE_SYSTEM)

    recipe = (PACKAGES, SYSTEM_FILES, CONFIGURE_SYSTEM, archives, constraints, requirements)
    return derive_tree("qemu", bootstrap(), "ca-certificates", configure, *recipe)


def build_disk(tree: Path) -> Path:
    """Return a raw disk image with the files of a tree."""

    def build(directory: Path) -> None:
        run_long("mkfs.ext4", "-q", "-E", "lazy_itable_init=0", "-d", str(tree), f"{directory}/disk", "16G")

    return build_once("qemu-disk", build, tree) / "disk"
