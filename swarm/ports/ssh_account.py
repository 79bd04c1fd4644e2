"""Maintains the host's SSH account without a shell, whose keys reach only the manager's port.

The account is created for the first key, and stays when the keys are gone. Root owns its home directory, which holds
`authorized_keys` and the login shell. It is in /etc, because /var may be mounted `noexec`.

A host can run several nodes, as during `make demo`. The first line of `authorized_keys` therefore names the state
directory of the node that wrote the file, and no other node changes it while that node exists.
"""

from __future__ import annotations

import json
import os
import pwd
import re
import shutil
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Protocol

import trio

from swarm.model.ssh import LOGIN_ACCOUNT
from swarm.model.ssh_keys import compute_fingerprint
from swarm.model.users import SshAccountProblem, SshKey
from swarm.plan.access.ssh_keys import AUTHORIZED_KEYS_FILE, SSHD_CONFIG, find_sshd_problem
from swarm.ports.network.tools import LinkError, find_tool, start_tool
from swarm.ports.ssh_relay import render_login_shell
from swarm.ports.storage import disk
from swarm.ports.storage.paths import NODE_FILE

HOME_DIRECTORY = f"/etc/{LOGIN_ACCOUNT}"
PROGRAM_TIMEOUT_S = 30.0
"""Seconds for `useradd` or `sshd -T`. The former waits up to 15 seconds for its lock."""
_OWNER_PREFIX = "# Written by swarm; state-dir="
_ID_RANGE = ("--key=SYS_UID_MIN=600", "--key=SYS_UID_MAX=899", "--key=SYS_GID_MIN=600", "--key=SYS_GID_MAX=899")
"""The range of IDs for the account. By default, `useradd` tries 999 first, which many database images run as."""


class SshAccountError(Exception):
    """The account or its keys could not be written."""

    def __init__(self, text: str, remedy: str = "") -> None:
        super().__init__(text)
        self.problem = SshAccountProblem(text, remedy)


class SshAccount(Protocol):
    """One node's interface to the account."""

    async def install_keys(self, keys: Sequence[str], host: str, port: int) -> None:
        """Let exactly these keys, each `TYPE BASE64`, connect to this address. Raises `SshAccountError`."""

    def remove_keys(self) -> None:
        """Remove the keys that this node has installed, if any. Raises `SshAccountError`."""

    async def check_server(self) -> SshAccountProblem | None:
        """Return why the host's SSH server would refuse the account, or None if no reason is known."""


class SystemSshAccount:
    """The `SshAccount` of the real host."""

    def __init__(self, state_dir: Path, home: str = HOME_DIRECTORY) -> None:
        self._state_dir = os.path.realpath(state_dir)
        self._home = home
        self._keys_path = os.path.join(home, AUTHORIZED_KEYS_FILE)
        self._shell_path = os.path.join(home, "relay")

    async def install_keys(self, keys: Sequence[str], host: str, port: int) -> None:
        if os.geteuid() != 0:
            raise SshAccountError(f"this manager does not run as root, so it has no account {LOGIN_ACCOUNT}")
        if (bash := shutil.which("bash", path="/usr/bin:/bin")) is None:
            raise SshAccountError(f"the account {LOGIN_ACCOUNT} needs bash", "apt-get install bash")
        owner = self._read_owner()
        if owner not in ("", self._state_dir) and disk.has_entry(os.path.join(owner, NODE_FILE)):
            raise SshAccountError(f"the account {LOGIN_ACCOUNT} belongs to this host's other node, in {owner}")
        await self._create_account()
        lines = [_OWNER_PREFIX + json.dumps(self._state_dir)]
        lines += [f'restrict,command="{compute_fingerprint(SshKey(key))}" {key}' for key in keys]
        try:
            for directory in (self._home, os.path.dirname(self._keys_path)):
                disk.make_directory(directory)
                disk.set_mode(directory, 0o755)  # sshd reads the keys as the account
            _update_file(self._shell_path, render_login_shell(bash, self._keys_path, host, port), 0o755)
            _update_file(self._keys_path, "".join(f"{line}\n" for line in lines), 0o644)
        except OSError as error:
            # A revoked key must not stay. Deleting the file needs no space, and frees some for the next attempt.
            if not {*self._read_lines()} <= {*lines}:
                self.remove_keys()
            raise SshAccountError(f"cannot write to {self._home}: {error.strerror}", "df -h /etc") from None

    def remove_keys(self) -> None:
        if self._read_owner() == self._state_dir:
            try:
                os.unlink(self._keys_path)
                disk.sync_parent_directory(self._keys_path)
            except OSError as error:
                text = f"cannot remove {self._keys_path}: {error.strerror}"
                raise SshAccountError(text, f"rm {self._keys_path}") from None

    async def check_server(self) -> SshAccountProblem | None:
        if find_tool("sshd") is None:
            return SshAccountProblem("this manager has no SSH server", "apt-get install openssh-server")
        with suppress(SshAccountError, OSError):  # `sshd -T` also fails while a socket-activated server is idle.
            settings = await _run("sshd", "-T", "-C", f"user={LOGIN_ACCOUNT},host=localhost,addr=::1")
            include = re.search(rb"(?im)^\s*Include\s.*sshd_config\.d/\*", disk.read_bytes(SSHD_CONFIG))
            return find_sshd_problem(settings, has_drop_ins=include is not None)
        return None

    def _read_owner(self) -> str:
        """Return the state directory of the node that wrote the keys, or "" if there is none."""
        try:
            # The directory may have been moved to another disk since, and replaced with a link.
            return os.path.realpath(str(json.loads(self._read_lines()[0].partition("=")[2])))
        except (ValueError, IndexError):
            return ""

    def _read_lines(self) -> list[str]:
        with suppress(OSError):
            return disk.read_bytes(self._keys_path).decode(errors="replace").splitlines()
        return []

    async def _create_account(self) -> None:
        try:
            entry = pwd.getpwnam(LOGIN_ACCOUNT)
        except KeyError:
            # With the default `!` for a password, sshd without PAM would consider the account locked.
            options = ("--system", "--user-group", *_ID_RANGE, "--password=*", "--no-create-home")
            await _run("useradd", *options, f"--home-dir={self._home}", f"--shell={self._shell_path}", LOGIN_ACCOUNT)
            return
        if (entry.pw_dir, entry.pw_shell) != (self._home, self._shell_path):
            text = f"the account {LOGIN_ACCOUNT} has another home directory or shell than swarm gives it"
            raise SshAccountError(text, f"userdel {LOGIN_ACCOUNT}")


def _update_file(path: str, text: str, mode: int) -> None:
    with suppress(FileNotFoundError):
        if disk.read_bytes(path) == text.encode() and os.stat(path).st_mode & 0o777 == mode:
            return
    disk.replace_bytes(path, text.encode(), mode=mode)


async def _run(program: str, *arguments: str) -> str:
    """Run a program, and return its standard output. Raises `SshAccountError`."""
    try:
        with trio.fail_after(PROGRAM_TIMEOUT_S):
            done = await start_tool(
                [find_tool(program) or program, *arguments], capture_stdout=True, capture_stderr=True
            )
    except (LinkError, trio.TooSlowError) as error:
        raise SshAccountError(str(error) or f"{program} did not finish within {PROGRAM_TIMEOUT_S:g} s") from None
    if done.returncode:
        raise SshAccountError(f"{program} failed: {' '.join(done.stderr.decode(errors='replace').split())}")
    return done.stdout.decode(errors="replace")
