"""Checks the releases of docs/deploying.md, and provides the Compose project that the guide imports."""

from __future__ import annotations

import re

from tests.lab.journey.guide import Guide
from tests.lab.journey.reader import JourneyError
from tests.lab.servers import get_public_address

COMPOSE_PLUGIN = "/usr/libexec/docker/cli-plugins/docker-compose"
BLOG = b"""
services:
  app:
    image: python:3.15-slim
    command: python -m http.server
    stop_signal: SIGINT
    restart: unless-stopped
    volumes: [./data:/data, media:/media]
volumes:
  media:
"""
POSTS = "/data/posts /media/posts"


class Story(Guide):
    def check_plan_changed_nothing(self) -> None:
        self._expect_variable("CURRENCY", "")

    def check_release(self) -> None:
        self._expect_variable("CURRENCY", "EUR")
        self.expect("swarm stack history shop", "Show prices in euros")

    def check_rollback(self) -> None:
        self.expect("swarm stack history shop", "rollback to")

    def check_service_rollback(self) -> None:
        self._expect_variable("LOG_LEVEL", "")

    def type_password(self) -> None:
        self.reader.answers = ["registry-password"]

    def prepare_staging(self) -> None:
        self.reader.set_records(host="staging.example.com")

    def check_separate_data(self) -> None:
        self.expect("curl -sS https://staging.example.com/orders/1", "404 Not Found")
        self.expect("curl -sS https://shop.example.com/orders/1", "apples")

    def check_promotion(self) -> None:
        (digest, *_) = re.findall(r"sha256:\w+", self.run("swarm svc inspect staging_web"))
        self.expect("swarm svc inspect shop_web", digest)

    def confirm(self) -> None:
        self.reader.answers = ["y"]

    def check_removal(self) -> None:
        self.expect("swarm volume ls", "staging_pgdata")
        self.expect("swarm stack config -f staging-export.yaml", "staging.example.com")

    def start_project(self) -> None:
        m1 = self.reader.machines["m1"]
        m1.run(f"mkdir -p /srv/blog/data $(dirname {COMPOSE_PLUGIN}) && cat >/srv/blog/compose.yaml", stdin=BLOG)
        self.run(f"scp {COMPOSE_PLUGIN} root@{get_public_address(m1)}:{COMPOSE_PLUGIN}")
        m1.run("cd /srv/blog && docker compose up --detach")
        m1.run(f"docker exec blog-app-1 sh -c 'echo before | tee {POSTS}'")

    def write_to_stack(self) -> None:
        self.reader.machines["m1"].run("docker inspect blog-app-1 && test -s /srv/blog/data/posts")
        self.run(f"swarm exec blog_app -- sh -c 'echo after | tee -a {POSTS}'")

    def check_compose_cannot_start(self) -> None:
        if not self.reader.machines["m1"].attempt("cd /srv/blog && docker compose up --detach").returncode:
            raise JourneyError("Docker Compose started the project beside the stack")

    def check_returned_data(self) -> None:
        posts = self.reader.machines["m1"].run(f"docker exec blog-app-1 cat {POSTS}")
        if posts.split() != ["before", "after"] * 2:
            raise JourneyError(f"the project lacks some of its data:\n{posts}")

    def _expect_variable(self, name: str, value: str) -> None:
        self.expect(f"""swarm exec shop_web.1 -- sh -c 'echo "<${name}>"'""", f"<{value}>")
