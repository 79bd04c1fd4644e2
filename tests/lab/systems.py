"""Runs `examples/shop` under swarm, Docker Compose or Docker Swarm, with the commands that an operator would type.

A driver only installs and deploys. `shop.py` observes all systems in the same way, through the site and the engines.
"""

from __future__ import annotations

import json
import re
import shlex
import shutil
import subprocess
import time
from abc import ABC, abstractmethod
from contextlib import ExitStack
from enum import StrEnum
from pathlib import Path
from typing import Any

import yaml

from swarm.testing.daemons import wait_until
from tests.lab.balancer import HEALTH_PATH
from tests.lab.cluster import COMMAND_TIMEOUT_S
from tests.lab.host import ROOT
from tests.lab.images import (
    POSTGRES_HA,
    Image,
    build_busybox,
    build_postgres,
    build_postgres_ha_base,
    build_python,
    build_redis,
)
from tests.lab.machines import Node
from tests.lab.servers import SshLab
from tests.ports.backups.s3 import S3_PORT, run_s3_server

EXAMPLE = ROOT / "examples/shop"
HOST = "shop.example.com"
CERTIFICATE = "/mnt/shared/site.pem"


class Role(StrEnum):
    """What a server holds. Both clusters get the same layout, so that their events compare. One server has all roles."""

    DATABASE = "database"
    WEB = "web"
    SPARE = "spare"


HOMES = {"db": Role.DATABASE, "redis": Role.DATABASE, "web": Role.WEB}
VOLUMES = {"db": "shop_pgdata", "redis": "shop_queue", "web": "shop_uploads"}


class CommandFailed(Exception):
    """A command of the operator has failed, or has not ended."""


def read_instructions() -> dict[str, str]:
    """Return the shell commands of the example's README, by their purpose."""
    blocks = re.findall(r"^```sh\n(.*?)^```", (EXAMPLE / "README.md").read_text(), re.MULTILINE | re.DOTALL)
    purposes = ("configure", "deploy", "back up", "add nginx", "configure variant", "deploy variant")
    return dict(zip(purposes, blocks, strict=True))


class System(ABC):
    unit = "docker"
    """The systemd unit of the orchestrator's daemon."""
    health_path = "/ping"

    def __init__(self, lab: SshLab) -> None:
        self.lab, self.nodes = lab, lab.hardware.nodes
        self.outside = ExitStack()
        """Stops the services that the system uses outside its servers."""

    @staticmethod
    def build_images() -> list[Image]:
        return [build_python(*(EXAMPLE / "requirements.txt").read_text().split()), build_postgres(), build_redis()]

    @property
    def project(self) -> Path:
        """The operator's copy of the example."""
        return self.lab.hardware.shared / "shop"

    def get_server(self, role: Role) -> Node:
        return self.nodes[list(Role).index(role) % len(self.nodes)]

    def run(self, script: str) -> str:
        """Run commands in the project's directory, on the last server that is on. Log them, and return their stdout."""
        node = next(node for node in reversed(self.nodes) if node.is_running)
        command = node.inside(f"set -e; cd /mnt/shared/shop; {script}")
        with (self.lab.hardware.logs / "commands.log").open("a") as log:
            print(f"{time.strftime('%T')} {node.name}$ {script}", file=log, flush=True)
            try:
                done = subprocess.run(command, input="", capture_output=True, text=True, timeout=COMMAND_TIMEOUT_S)
            except subprocess.TimeoutExpired as error:
                raise CommandFailed(f"{script}: it did not end") from error
            print(f"{done.stderr}{done.stdout}{time.strftime('%T')} exit code {done.returncode}", file=log)
        if done.returncode:
            raise CommandFailed(f"{script}: {done.stderr[-1000:]}")
        return done.stdout

    @abstractmethod
    def install(self) -> None:
        """Set up the servers, and deploy the project for the first time."""

    @abstractmethod
    def deploy(self) -> None:
        """Build the project, migrate the database, and release the new version."""

    @abstractmethod
    def get_rollback_command(self) -> str:
        """Return the command that brings back the previous version, once the project's files are as before."""

    def list_recovery_commands(self, lost: Node) -> list[str]:
        """Return the commands that bring the site back without this server, if the system has any."""
        return []


class Swarm(System):
    unit = "swarm"
    health_path = HEALTH_PATH

    def install(self) -> None:
        self._form_cluster()
        if len(self.nodes) > 1:
            for service, role in HOMES.items():
                self.run(f"swarm volume create {VOLUMES[service]} --home {self.get_server(role).name}")
        self.deploy()
        self.run(read_instructions()["back up"])

    def _form_cluster(self) -> None:
        first, *others = self.nodes
        for node in self.nodes:
            node.run("swarm unit >/etc/systemd/system/swarm.service && systemctl enable swarm")
        first.run(f"swarm up --advertise {first.address}:4242 --detach")
        token = first.run("swarm token manager -q")
        for node in others:
            node.run(f"SWARM_TOKEN={token} swarm join {first.address}:4242 --detach")
        self.run(f"swarm cert set {HOST} --cert {CERTIFICATE} --key {CERTIFICATE}")
        self._add_backup_target()

    def _add_backup_target(self) -> None:
        self.run("mkdir /mnt/shared/backups; swarm backup-target add offsite /mnt/shared/backups")

    def deploy(self) -> None:
        self.run(read_instructions()["deploy"])

    def run_on_workstation(self, *arguments: str) -> None:
        """Run a `swarm` command that needs SSH, and log it."""
        done = self.lab.swarm(*arguments)
        with (self.lab.hardware.logs / "commands.log").open("a") as log:
            print(f"workstation$ swarm {' '.join(arguments)}", file=log)
            print(f"{done.stderr}{done.stdout}{time.strftime('%T')} exit code {done.returncode}", file=log)
        if done.returncode:
            raise CommandFailed(f"swarm {' '.join(arguments)}: {done.stderr[-1000:]}")

    def get_rollback_command(self) -> str:
        return "swarm stack rollback shop"

    def list_recovery_commands(self, lost: Node) -> list[str]:
        if len(self.nodes) == 1:
            return []
        volumes = [VOLUMES[service] for service, role in HOMES.items() if self.get_server(role) == lost]
        restores = [f"swarm volume restore {name} --yes --detach" for name in volumes]
        return [f"swarm node fence {lost.name} --yes", *restores]


class SwarmAtMostOne(Swarm):
    """swarm, with `x-at-most-one` on every service that keeps running."""

    def install(self) -> None:
        services = {name: {"x-at-most-one": True} for name in (*HOMES, "worker")}
        (self.project / "compose.override.yaml").write_text(yaml.safe_dump({"services": services}))
        super().install()
        assert '"duration_s"' in self.run("swarm svc ps shop_db --format json"), "the database has no lease"


class SwarmWithBucket(Swarm):
    """swarm as the README sets it up: with a login on the workstation, and with its backups in an S3 bucket."""

    def _add_backup_target(self) -> None:
        address = self.lab.hardware.network.gateway
        s3 = self.outside.enter_context(run_s3_server(self.lab.folder / "s3", self.lab.network.inside, address))
        keys = f"AWS_ACCESS_KEY_ID={s3.access_key}\nAWS_SECRET_ACCESS_KEY={s3.secret_key}\n"
        (self.lab.hardware.shared / "s3.env").write_text(keys)
        self.run(f"swarm backup-target add offsite s3:http://{address}:{S3_PORT}/backups --env-file ../s3.env")
        self.run_on_workstation("setup", *(f"root@{node.name}" for node in self.nodes))  # only logs in


class SwarmHighlyAvailable(Swarm):
    """swarm with `compose.ha.yaml`. The database server is that of the current primary, and the web server another."""

    bucket = "shop-uploads"

    @staticmethod
    def build_images() -> list[Image]:
        lines = [line for file in sorted(EXAMPLE.glob("requirements*.txt")) for line in file.read_text().splitlines()]
        return [build_python(*(line for line in lines if not line.startswith("-r"))), build_postgres_ha_base()]

    def install(self) -> None:
        shutil.copytree(POSTGRES_HA, self.project.with_name(POSTGRES_HA.name))
        address = self.lab.hardware.network.gateway
        s3 = self.outside.enter_context(run_s3_server(self.lab.folder / "s3", self.lab.network.inside, address))
        self._form_cluster()
        self.run_on_workstation("setup", *(f"root@{node.name}" for node in self.nodes))  # only logs in
        self.run(
            read_instructions()["configure variant"]
            .replace("https://s3.example.com", f"http://{address}:{S3_PORT}")
            .replace("YOUR-ACCESS-KEY", s3.access_key)
            .replace("YOUR-SECRET-KEY", s3.secret_key)
        )
        self.deploy()
        self.run_in_application("from django.core.files.storage import default_storage as s; s.bucket.create()")

    def deploy(self) -> None:
        self.run(read_instructions()["deploy variant"])

    def list_recovery_commands(self, lost: Node) -> list[str]:
        return []

    def get_server(self, role: Role) -> Node:
        wait_until(lambda: len(self._list_primaries()) == 1, "the database has one primary", COMMAND_TIMEOUT_S)
        primary = self._list_primaries()[0]
        return [primary, *(node for node in self.nodes if node != primary)][list(Role).index(role)]

    def query(self, statement: str) -> str:
        """Return the primary's answer. Raise `RuntimeError` unless there is exactly one primary."""
        if len(primaries := self._list_primaries()) != 1:
            raise RuntimeError(f"the database has {len(primaries)} primaries")
        return primaries[0].run(self._build_query(statement))

    def run_in_application(self, code: str) -> str:
        """Run Python code with the application's settings, and return its output."""
        return self.run(f"swarm exec shop_worker -- python manage.py shell --no-imports -c {shlex.quote(code)}")

    def _list_primaries(self) -> list[Node]:
        command = self._build_query("select pg_is_in_recovery()")
        return [node for node in self.nodes if node.is_running and node.attempt(command).stdout == "f\n"]

    @staticmethod
    def _build_query(statement: str) -> str:
        # The engine keeps listing a container as running if the disk was full when it exited.
        return (
            f"docker exec $(docker ps --quiet --latest --filter name=^shop_pg) psql -Atc {shlex.quote(statement)} shop"
        )


class Compose(System):
    """Traefik forwards to a fixed address. With labels, it would ignore each new container until its first health check."""

    def install(self) -> None:
        self.run("""mkdir -p /etc/docker; echo '{"live-restore": true}' >/etc/docker/daemon.json""")
        self.run("systemctl restart docker")
        routes = {
            "routers": {"shop": {"rule": f"Host(`{HOST}`)", "service": "web", "tls": {}}},
            "services": {"web": {"loadBalancer": {"servers": [{"url": "http://172.30.0.2:8000"}]}}},
        }
        override = {
            "services": {
                "proxy": {**_prepare_traefik(self.lab, http=routes), "network_mode": "host", "restart": "always"},
                "web": {"networks": {"default": {"ipv4_address": "172.30.0.2"}}},
            },
            "networks": {"default": {"ipam": {"config": [{"subnet": "172.30.0.0/16", "ip_range": "172.30.1.0/24"}]}}},
        }
        (self.project / "compose.override.yaml").write_text(json.dumps(override))
        self.run("docker compose build; docker compose up --detach")

    def deploy(self) -> None:
        # A plain `up` would stop the old version before the migration.
        self.run("docker compose build; docker compose run --rm --no-deps migrate")
        self.run("docker compose up --detach --no-deps web worker")

    def get_rollback_command(self) -> str:
        return "docker compose up --build --detach --no-deps web worker"


class DockerSwarm(System):
    """It uses DNS round robin and host ports, because virtual addresses need IPVS, which the host's kernel may lack."""

    def install(self) -> None:
        first, *others = self.nodes
        first.run(f"docker swarm init --advertise-addr {first.address} --default-addr-pool 10.20.0.0/16")
        token = first.run("docker swarm join-token --quiet manager")
        for node in others:
            node.run(f"docker swarm join --advertise-addr {node.address} --token {token} {first.address}:2377")
        (self.project / "stack.yaml").write_text(json.dumps(self._convert_project()))
        image = self._distribute_image()
        self._update_stack(image)
        is_healthy = "docker ps --quiet --filter name=shop_db --filter health=healthy"
        wait_until(lambda: first.run(is_healthy), "the database is healthy", COMMAND_TIMEOUT_S)
        self._migrate(image)

    def deploy(self) -> None:
        image = self._distribute_image()
        self._migrate(image)
        self._update_stack(image)

    def get_rollback_command(self) -> str:
        return "docker service rollback shop_web"

    def _distribute_image(self) -> str:
        """Build the image, copy it to the servers in place of a registry, and return its unique name."""
        self.run("docker compose build")
        image = "shop-web:" + self.run("docker images --quiet shop-web:latest").strip()
        self.run(f"docker tag shop-web {image}; docker save --output ../image.tar {image}")
        for node in self.nodes[:-1]:
            node.run("docker load --input /mnt/shared/image.tar")
        return image

    def _migrate(self, image: str) -> None:
        self.run(f"docker run --rm --network shop_default --env-file .env {image} python manage.py migrate")

    def _update_stack(self, image: str) -> None:
        self.run(f"set -a; . ./.env; IMAGE={image} docker stack deploy --resolve-image never -c stack.yaml shop")
        is_updating = """docker service inspect shop_web shop_worker | grep -E '"(updating|rollback_started)"'"""
        self.run(f"while sleep 2; {is_updating} >/dev/null; do :; done")

    def _convert_project(self) -> dict[str, Any]:
        """Return the stack file. Docker Swarm has no builds, dependencies or schedules, and does not follow volumes."""
        project = yaml.safe_load((self.project / "compose.yaml").read_text())
        supported = ("image", "command", "env_file", "environment", "volumes", "healthcheck")
        services = {
            name: {key: value for key, value in project["services"][name].items() if key in supported}
            for name in (*HOMES, "worker")
        }
        proxy = services["proxy"] = _prepare_traefik(self.lab)
        # Traefik's default of 15 s would leave the site without a task after each update.
        proxy["command"] += ["--providers.swarm.exposedByDefault=false", "--providers.swarm.refreshSeconds=1"]
        proxy["volumes"].append("/run/docker.sock:/var/run/docker.sock")
        proxy["ports"] = [{"target": port, "published": port, "mode": "host"} for port in (80, 443)]
        for service in services.values():
            service["deploy"] = {"endpoint_mode": "dnsrr"}
        proxy["deploy"]["mode"] = "global"
        for name, role in HOMES.items():
            services[name]["deploy"]["placement"] = {"constraints": [f"node.hostname=={self.get_server(role).name}"]}
        for name in ("web", "worker"):
            services[name]["image"] = "${IMAGE}"
            services[name]["deploy"]["update_config"] = {"order": "start-first", "failure_action": "rollback"}
            services[name]["deploy"]["rollback_config"] = {"order": "start-first"}
        services["web"]["deploy"]["labels"] = {
            "traefik.enable": "true",
            "traefik.http.routers.shop.rule": f"Host(`{HOST}`)",
            "traefik.http.routers.shop.tls": "true",
            "traefik.http.services.shop.loadbalancer.server.port": "8000",
        }
        volumes = dict.fromkeys(project["volumes"])
        networks = {"default": {"attachable": True}}
        return {"version": "3.8", "services": services, "volumes": volumes, "networks": networks}


def _prepare_traefik(lab: SshLab, **config: object) -> dict[str, Any]:
    """Give the servers the host's Traefik with this dynamic configuration, and return the service that runs it."""
    shared, image = lab.hardware.shared, build_busybox()
    shutil.copy(shutil.which("traefik") or "traefik", shared)
    tls = {"certificates": [{"certFile": CERTIFICATE, "keyFile": CERTIFICATE}]}
    (shared / "traefik.yml").write_text(json.dumps({"tls": tls, **config}))
    for node in lab.hardware.nodes:
        node.load_images(image)
    command = [
        "/mnt/shared/traefik",
        "--providers.file.filename=/mnt/shared/traefik.yml",
        "--providers.file.watch=false",
        "--entrypoints.web.address=:80",
        "--entrypoints.websecure.address=:443",
        "--ping.entrypoint=web",
        "--global.checknewversion=false",
        "--global.sendanonymoususage=false",
    ]
    return {"image": image.reference, "command": command, "volumes": ["/mnt/shared:/mnt/shared:ro"]}
