"""Tests that a deployer's services, created with the real CLI from another host, are isolated from other stacks' networks."""

from __future__ import annotations

import os
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from attrs import frozen

from swarm.testing.daemons import wait_until
from tests.conftest import TEST_IMAGE, build_busybox
from tests.dataplane.lab import COMMAND_S, HEALTH, QUICK, READY_S, Lab, lab
from tests.lab.engines import WORLD

pytestmark = [pytest.mark.integration, pytest.mark.needs("own-engine")]

SERVE = "mkdir /www; echo $NAME >/www/index.html; echo 500 >/www/load; exec httpd -f -p 80 -h /www"


@frozen
class Site:
    """Two nodes and the login of a deployer of the stack `shop`. All services run on node `a`."""

    nodes: Lab
    home: Path

    def run_as_deployer(self, *arguments: str, token: str = "") -> str:
        environment = {**os.environ, "XDG_CONFIG_HOME": str(self.home), "SWARM_TOKEN": token}
        command = [*self.nodes.client.inside, *self.nodes.cluster.build_command(*arguments)]
        done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=COMMAND_S)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def create(self, name: str, *options: str, script: str = SERVE) -> None:
        """Create a service that responds with its name. The deployer creates the services of `shop`, and an admin the
        others.
        """
        run = self.run_as_deployer if name.startswith("shop_") else self.nodes.run
        common = (
            "--image",
            TEST_IMAGE,
            "--no-resolve-image",
            "--constraint",
            "node.hostname==a",
            "--env",
            f"NAME={name}",
        )
        run(
            "svc",
            "create",
            "--name",
            name,
            *common,
            "--stop-grace-period",
            "0s",
            *QUICK,
            *options,
            "--",
            "sh",
            "-c",
            script,
        )

    def find_container(self, service: str) -> str:
        return self.nodes.on["a"].docker("ps", "--quiet", "--filter", f"label=swarm.service.name={service}").split()[0]

    def find_address(self, service: str) -> str:
        template = "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}"
        return self.nodes.on["a"].docker("inspect", "--format", template, self.find_container(service)).strip()

    def fetch(self, client: str, target: str, count: int = 1) -> set[str]:
        """Return the distinct pages that the container of service `client` gets from `target`, or an empty set if there
        is no response.
        """
        script = f"timeout 2 wget -qO- http://{target}; " * count + "true"
        return set(self.nodes.on["a"].docker("exec", self.find_container(client), "sh", "-c", script).split())


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with lab(build_busybox, "docker", ("a", "w")) as nodes:
        made = Site(nodes, tmp_path_factory.mktemp("deployer"))
        (token,) = set(re.findall(r"SWARM_TOKEN=(\S+)", nodes.run("user", "add", "dev", "--stack", "shop")))
        made.run_as_deployer("login", f"{nodes.on['a'].address}:4242", token=token)
        yield made


def test_alias_cannot_hijack_another_stacks_traffic(site: Site) -> None:
    site.nodes.run("network", "create", "--attachable", "proxy")
    site.create("blog_site", "--network", "proxy")
    site.create(
        "shop_alias",
        "--network",
        "name=proxy,alias=blog_site,alias=pay.example.com",
        "--hostname",
        '{{"bank"}}.example',
    )
    site.create("traefik", "--network", "proxy")
    assert site.fetch("traefik", "blog_site", 20) == {"blog_site"}
    assert site.fetch("traefik", "shop_alias") == {"shop_alias"}
    assert site.fetch("shop_alias", "pay.example.com") == {"shop_alias"}
    assert site.fetch("blog_site", "pay.example.com") == site.fetch("blog_site", "bank.example") == set()


def test_service_without_a_network_is_isolated_and_keeps_its_ports(site: Site) -> None:
    node, other = site.nodes.on["a"], site.nodes.on["w"]
    site.create("blog_web", "--publish", "published=8080,target=80,mode=ingress")
    site.create("shop_web", "--publish", "published=8081,target=80,mode=ingress", *HEALTH)
    site.create("shop_api", "--publish", "published=8082,target=80,mode=host")
    assert site.fetch("shop_api", site.find_address("shop_web")) == {"shop_web"}
    assert site.fetch("shop_api", site.find_address("blog_web")) == set()
    assert site.fetch("blog_web", site.find_address("shop_api")) == set()
    assert site.fetch("shop_api", f"{WORLD}/cgi-bin/who") == {node.address}

    gateway = node.docker("exec", site.find_container("shop_api"), "ip", "route").split()[2]
    for host in (node.address, other.address, gateway):
        for client, port, page in (
            ("shop_api", 8080, "blog_web"),
            ("shop_api", 8081, "shop_web"),
            ("blog_web", 8081, "shop_web"),
        ):
            wait_until(
                lambda to=f"{host}:{port}", by=client, page=page: site.fetch(by, to) == {page},
                f"{client} reaches {host}:{port}",
                20,
            )
    for target, page in ((f"{other.address}:8081", "shop_web"), (f"{node.address}:8082", "shop_api")):
        assert site.nodes.client.run("busybox", "wget", "-qO-", f"http://{target}").strip() == page

    site.create("shop_sidecar", "--network", "service:shop_api", script="exec sleep 999")
    assert site.fetch("shop_sidecar", "127.0.0.1") == {"shop_api"}
    assert site.fetch("shop_sidecar", site.find_address("blog_web")) == set()
    site.create("shop_scaled", "--autoscale", "1..2", "--autoscale-on", "url=http://localhost/load=100")
    tasks = ("ps", "--quiet", "--filter", "label=swarm.service.name=shop_scaled")
    wait_until(lambda: len(node.docker(*tasks).split()) == 2, "the node's probe causes a second task", READY_S)

    site.run_as_deployer("svc", "rm", "shop_sidecar", "shop_scaled", "shop_web", "shop_api")
    wait_until(lambda: "swarm-stack-" not in node.docker("network", "ls"), "the stack's bridge is removed", 30)
