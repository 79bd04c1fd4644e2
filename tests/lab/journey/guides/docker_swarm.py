"""Runs a Docker Swarm on m1 for docs/docker-swarm.md, and checks that its stack keeps its data in both directions."""

from __future__ import annotations

from swarm.testing.daemons import wait_until
from tests.lab.journey.guide import Guide, occurs
from tests.lab.journey.reader import PATIENCE_S, JourneyError

# With `dnsrr`, Docker Swarm does not need IPVS in the host's kernel.
WIKI = b"""
version: "3.8"
services:
  db:
    image: python:3.15-slim
    command: python -m http.server --directory /data
    stop_signal: SIGINT
    secrets: [password]
    volumes: ["data:/data"]
    deploy: {endpoint_mode: dnsrr}
  web:
    image: python:3.15-slim
    command: python -m http.server
    stop_signal: SIGINT
    deploy: {endpoint_mode: dnsrr}
secrets:
  password: {file: password.txt}
volumes:
  data:
"""
FIND_CONTAINER = "docker ps --quiet --filter label=com.docker.swarm.service.name=wiki_db"
FETCH_PAGES = "import urllib.request as r; print(r.urlopen('http://db:8000/pages').read())"


class Story(Guide):
    def start_docker_swarm(self) -> None:
        m1 = self.reader.machines["m1"]
        m1.run("mkdir -p /srv/wiki && cd /srv/wiki && printf secret >password.txt && cat >compose.yaml", stdin=WIKI)
        m1.run(f"docker swarm init --advertise-addr {m1.address} --default-addr-pool 10.20.0.0/16")
        m1.run("docker stack deploy --resolve-image never -c /srv/wiki/compose.yaml wiki")
        self._wait_for_replicas("1/1")
        m1.run(f"docker exec $({FIND_CONTAINER}) sh -c 'echo before >/data/pages'")

    def check_move(self) -> None:
        self._wait_for_replicas("0/0")
        self.expect(f'swarm exec wiki_web -- python -c "{FETCH_PAGES}"', "before")
        self.run("swarm exec wiki_db -- sh -c 'echo after >>/data/pages'")

    def check_return_and_remove_stack(self) -> None:
        m1 = self.reader.machines["m1"]
        self._wait_for_replicas("1/1")
        if (pages := m1.run(f"docker exec $({FIND_CONTAINER}) cat /data/pages")).split() != ["before", "after"]:
            raise JourneyError(f"the service lacks some of its data:\n{pages}")
        m1.run("docker service rm wiki_db wiki_web")

    @occurs(2)
    def check_shop(self) -> None:
        self.expect("curl -sS https://shop.example.com/orders/1", "apples")

    def _wait_for_replicas(self, replicas: str) -> None:
        def has_converged() -> bool:
            return self.reader.machines["m1"].run("docker service ls").count(f" {replicas} ") == 2

        wait_until(has_converged, f"both services have {replicas} replicas in Docker Swarm", PATIENCE_S)
