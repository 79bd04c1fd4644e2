"""Measures the seconds from the end of the build until a one-line change of examples/shop serves.

    python -m benchmarks.deploy      # as root, on an idle machine

swarm deploys from a workstation, over SSH, to three managers. Docker Compose runs `up --build` on its only server. Each
round changes the page's template. The build ends when the engine tags the image, and the new version serves when a GET
through the proxy first returns the line. The large image has one more layer of random bytes, below the others.

The lab has no network latency and no registry, so logins and lookups cost only their CPU time.
"""

from __future__ import annotations

import argparse
import json
import re
import secrets
import ssl
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, suppress
from datetime import datetime

from attrs import frozen

from benchmarks.report import host
from tests.lab.host import ROOT
from tests.lab.machines import Node
from tests.lab.packages import find_source
from tests.lab.servers import get_public_address
from tests.lab.shop import Shop, build_images, open_shop
from tests.lab.systems import HOST, Compose, Swarm
from tests.lab.traffic import FAILURES, Browser
from tests.lab.trees import Tree

PROGRAMS = ("debootstrap", "ip", "mkfs.ext4", "nft", "nsenter", "ssh-keygen", "unshare")
BASELINE = "5634ebe0"
"""The commit of release 0.3.0."""
CHECKOUT, COMPOSE = "checkout", "compose"
IMAGE = "shop-web"
POLL_INTERVAL_S = 0.1
TIMEOUT_S = 1200
"""The limit for one deploy. It only ends a hang."""
# The machine's root is an overlay, on which containerd cannot stack its own.
_MOVE_CONTAINERD = "cd /var/lib; mkdir -p containerd docker/store; mount --bind docker/store containerd"
_ENGINE_ACTIONS = re.compile(r"pull|push|save|create|start|kill|die|health_status")

Timeline = list[tuple[float, str]]
"""What has happened, with its Unix time."""


@frozen
class Deployer:
    """The machine that builds, and the shell command that builds and deploys there."""

    machine: Node
    command: str

    def inspect_image(self, field: str) -> str:
        return self.machine.run("docker", "image", "inspect", f"--format={{{{json .{field}}}}}", IMAGE).strip('"')

    def deploy(self) -> Timeline:
        """Run the command, and return its output."""
        command = self.machine.inside(f"cd /mnt/shared/shop && timeout {TIMEOUT_S} {self.command} 2>&1")
        lines = [(time.time(), "the command starts")]
        with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True) as process:
            lines += [(time.time(), f"| {line.rstrip()}") for line in process.stdout or () if line.strip()]
        if process.returncode:
            raise RuntimeError("\n".join(["the deploy failed:", *(text for _, text in lines)]))
        return [*lines, (time.time(), "the command ends")]


@frozen
class Round:
    built_s: float
    """The time from the start of the command until the end of the build. The other times count from then."""
    served_s: float
    ended_s: float
    profile: str


def prepare_workstation(shop: Shop, *, has_containerd_store: bool) -> Deployer:
    """Boot a workstation with the servers' version of swarm, and log its user in over SSH."""
    first, folder = shop.system.nodes[0], shop.lab.folder / "nodes/workstation"
    folder.mkdir()
    (folder / "source").symlink_to((first.folder / "source").readlink())
    settings = json.dumps({"features": {"containerd-snapshotter": has_containerd_store}})
    files = {"/etc/docker/daemon.json": settings, "/etc/rc.local": _MOVE_CONTAINERD}
    machine = shop.lab.add_workstation(folder.name, Tree.NODE, files=files)
    machine.load_images(build_images()[0])
    machine.run("python3 -m compileall -q /run/checkout/swarm")  # as an installation does
    token = re.findall(r"SWARM-1-\S+", first.run("swarm user add alice --role admin"))[0]
    machine.run(f"SWARM_TOKEN={token} runuser -u alice -- swarm login ssh://guest@{get_public_address(first)}")
    return Deployer(machine, "runuser -u alice -- swarm stack deploy shop --build")


def wait_for_line(shop: Shop, line: str, deploy: Future[Timeline]) -> float:
    """Return the Unix time at which the page first has this line."""
    deadline, tls = time.time() + TIMEOUT_S, ssl._create_unverified_context()
    with shop.lab.network.entered(), closing(Browser(HOST, get_public_address(shop.system.nodes[0]), tls)) as browser:
        while time.time() < deadline:
            with suppress(*FAILURES):
                if line in browser.fetch("/"):
                    return time.time()
            if deploy.done():
                deploy.result()
            time.sleep(POLL_INTERVAL_S)
    raise TimeoutError("the new version does not serve")


def iter_engine_events(machine: Node, since: float) -> Iterator[tuple[float, str]]:
    window = (f"--since={since:.3f}", f"--until={time.time():.3f}")
    for event in map(json.loads, machine.run("docker", "events", *window, "--format={{json .}}").splitlines()):
        if event["Type"] in ("container", "image") and _ENGINE_ACTIONS.match(event["Action"]):
            name = event["Actor"]["Attributes"].get("name", "")[:40]
            yield event["timeNano"] / 1e9, f"{machine.name}: {event['Action']} {name}"


def measure_round(shop: Shop, deployer: Deployer) -> Round:
    """Add a line to the page, and deploy it."""
    line, started_at = f"<!-- {secrets.token_hex(8)} -->", time.time()
    with (shop.system.project / "shop/templates/shop/index.html").open("a") as template:
        print(line, file=template)
    with ThreadPoolExecutor(1) as thread:
        deploy = thread.submit(deployer.deploy)
        served_at = wait_for_line(shop, line, deploy)
    output, built_at = (
        deploy.result(),
        datetime.fromisoformat(deployer.inspect_image("Metadata.LastTagTime")).timestamp(),
    )
    events = [event for machine in shop.lab.hardware.nodes for event in iter_engine_events(machine, started_at)]
    timeline = [*output, *events, (built_at, "THE BUILD ENDS"), (served_at, "THE NEW VERSION SERVES")]
    profile = "\n".join(f"{at - built_at:7.2f} {text}" for at, text in sorted(timeline) if not text.startswith("| #"))
    return Round(built_at - started_at, served_at - built_at, output[-1][0] - built_at, profile)


def measure_system(system: str, options: argparse.Namespace) -> Iterator[str]:
    """Yield a row of the table for each size of the image, and print the profiles."""
    driver, servers = (Compose, 1) if system == COMPOSE else (Swarm, 3)
    with open_shop(
        "deploy-time", driver, servers, ROOT if system in (CHECKOUT, COMPOSE) else find_source(system)
    ) as shop:
        if system == COMPOSE:
            deployer = Deployer(shop.system.nodes[0], "docker compose up --build --detach")
        else:
            deployer = prepare_workstation(shop, has_containerd_store=options.containerd)
        deployer.deploy()  # fills the builder's cache, and uploads the lower layers
        dockerfile, plain_bytes = shop.system.project / "Dockerfile", int(deployer.inspect_image("Size"))
        base, _, steps = dockerfile.read_text().partition("\n")
        for factor in options.sizes:
            if factor > 1:
                dockerfile.write_text(
                    f"{base}\nRUN head -c {(factor - 1) * plain_bytes} /dev/urandom >/ballast\n{steps}"
                )
                deployer.deploy()
            rounds = sorted((measure_round(shop, deployer) for _ in range(options.rounds)), key=lambda it: it.served_s)
            label = f"{system}, {int(deployer.inspect_image('Size')) / 2**20:.0f} MiB"
            print(f"\n=== {label}: the median round\n{rounds[len(rounds) // 2].profile}", file=sys.stderr, flush=True)
            columns = zip(*((it.built_s, it.served_s, it.ended_s) for it in rounds), strict=True)
            cells = (f"{statistics.median(it):.1f} ({min(it):.1f} to {max(it):.1f})" for it in columns)
            yield f"| {label} | {' | '.join(cells)} |"


def main(arguments: Sequence[str] | None = None) -> int:
    """Print the table to stdout and the profiles to stderr, and return the exit code."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    systems = [BASELINE, CHECKOUT, COMPOSE]
    parser.add_argument(
        "--systems", nargs="+", default=systems, help=f"commits or names (default: {' '.join(systems)})"
    )
    parser.add_argument("--sizes", nargs="+", type=int, default=[1, 10], help="multiples of the image (default: 1 10)")
    parser.add_argument("--rounds", type=int, default=3, help="default: 3")
    parser.add_argument("--containerd", action="store_true", help="give the workstation the containerd image store")
    parser.add_argument("--allow-busy", action="store_true", help="run on a busy machine")
    options = parser.parse_args(arguments)
    options.sizes.sort()
    programs = [*PROGRAMS, "traefik"] if COMPOSE in options.systems else PROGRAMS
    if host.begin_run(programs, allow_busy=options.allow_busy) is None:
        return 2
    rows = [row for system in options.systems for row in measure_system(system, options)]
    print(f"Seconds: the median of {options.rounds} rounds, and their range.\n")
    print("| System and image | Until the build ends | Then until it serves | Then until the command ends |")
    print("|---|---|---|---|", *rows, sep="\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())
