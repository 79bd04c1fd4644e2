"""Runs the command-line tools that read and change the host's network configuration."""

from __future__ import annotations

import json
import os
import shutil
import struct
import subprocess
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, TypeVar

from swarm.ports import threads

T = TypeVar("T")

_PACKAGE_BY_TOOL = {
    "nft": "nftables",
    "wg": "wireguard-tools",
    "modprobe": "kmod",
    "tee": "coreutils",
    "iptables-save": "iptables",
    "iptables-restore": "iptables",
}
"""The Debian package that provides each tool. All other tools are in iproute2."""
_TOOL_DIRECTORIES = "/usr/sbin:/sbin"
"""The directories searched after PATH, which often omits them."""


class LinkError(Exception):
    """Raised when a networking command fails, with its error output as the message, or when its output cannot be parsed."""


def find_tool(tool: str) -> str | None:
    """Return the path of a tool, or None if it is not installed."""
    return shutil.which(tool, path=f"{os.environ.get('PATH', '')}:{_TOOL_DIRECTORIES}")


def describe_missing_tools(tools: Iterable[str]) -> str:
    """Return a message that names the missing tools and how to install them, or "" if all are installed."""
    missing = [tool for tool in tools if find_tool(tool) is None]
    packages = dict.fromkeys(_PACKAGE_BY_TOOL.get(tool, "iproute2") for tool in missing)
    verb = "is" if len(missing) == 1 else "are"
    hint = f"Debian: apt-get install {' '.join(packages)}"
    return f"{', '.join(missing)} {verb} not installed ({hint})" if missing else ""


async def run_tool(
    tool: str, *arguments: str, stdin: str = "", may_fail: bool = False, netns_prefix: Sequence[str] = ()
) -> bytes:
    """Run a tool and return its standard output. `netns_prefix` is a command prefix that enters another network
    namespace.
    """
    path = find_tool(tool)
    if path is None:
        raise LinkError(describe_missing_tools([tool]))
    command = [*netns_prefix, path, *arguments]
    done = await start_tool(command, stdin=stdin.encode(), capture_stdout=True, capture_stderr=True)
    if done.returncode and not may_fail:
        stderr = (done.stderr or b"").decode("utf-8", "replace").strip()
        raise LinkError(f"{tool} {' '.join(arguments)}: {stderr or f'exit code {done.returncode}'}")
    return bytes(done.stdout or b"")


async def query_tool(
    parse: Callable[[list[dict[str, Any]]], T], tool: str, *arguments: str, netns_prefix: Sequence[str] = ()
) -> T:
    """Run a tool with `-json`, and return the result of applying `parse` to the list that it prints."""
    printed = await run_tool(tool, "-json", *arguments, netns_prefix=netns_prefix)
    with translate_parse_errors(f"the output of `{' '.join([tool, *arguments])}`"):
        return parse(
            [entry for entry in json.loads(printed or b"[]") if entry]
        )  # some versions print {} for omitted parts


@contextmanager
def translate_parse_errors(source: str) -> Iterator[None]:
    """Convert any failure to parse the output of another program, or of the kernel, into a `LinkError`.

    Distributions ship their own versions and patches, so the output could be anything. A node that crashed on it would
    crash again on every start.
    """
    try:
        yield
    except (ValueError, LookupError, TypeError, AttributeError, struct.error) as error:
        raise LinkError(f"cannot parse {source}: {type(error).__name__}: {error}") from error


async def start_tool(command: Sequence[str], **options: Any) -> subprocess.CompletedProcess[bytes]:
    """Run a command and return its result regardless of the exit code. `options` are passed to `trio.run_process`."""
    try:
        # These tools are small, and `wireguard-go` stays to carry traffic.
        return await threads.run_process(command, is_protected=True, check=False, **options)
    except OSError as error:
        raise LinkError(f"cannot start {command[0]}: {error.strerror}") from None


def write_sysctl(path: str, value: str) -> None:
    """Set a kernel parameter, such as `net/ipv4/ip_forward`."""
    try:
        with open(f"/proc/sys/{path}", "w") as file:
            file.write(value)
    except OSError as error:
        raise LinkError(f"cannot change kernel parameter {path}: {error.strerror}") from None
