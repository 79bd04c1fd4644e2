"""Imports a project that Docker Compose runs on a worker, from a laptop, with real engines."""

import json
import os
import shlex
import shutil

import pytest

from tests.lab.differential.hosts import LAPTOP, User, open_hosts

pytestmark = [pytest.mark.slow, pytest.mark.needs("own-engine", "docker-compose")]

FILE = """
services:
  db:
    image: db:latest
    restart: always
    environment: {PASSWORD: "${PASSWORD}"}
    volumes: [./db:/data, media:/media]
  web:
    image: db:latest
    restart: unless-stopped
    depends_on: [db]
    command: [sh, -c, "trap exit TERM; test ! -e /conf/broken || exit 1; httpd -p 8000 -h /conf; sleep 9999 & wait"]
    ports: ["80:8000"]
    volumes: ["./conf:/conf:ro", "./db/inner:/inner"]
volumes: {media: }
"""
SERVER = "trap exit TERM; for it in /data /media /cache; do echo $PASSWORD >>$it/starts; done; sleep 9999 & wait"


def build_image(hosts, version):
    """Create db:latest on the worker only. It declares the volume /cache."""
    root = hosts.home / "image"
    (hosts.locate("w", root) / "bin").mkdir(parents=True, exist_ok=True)
    shutil.copy(shutil.which("busybox"), hosts.locate("w", root) / "bin")
    script = f"""
        cd {root} && chroot . /bin/busybox --install -s /bin && echo {version} >version && mkdir -p data media cache &&
        tar -c . | docker import -c 'VOLUME /cache' -c 'CMD {json.dumps(["sh", "-c", SERVER])}' - db:latest
    """
    hosts.run("w", "sh", "-c", script).check_returncode()


def write_project(directory):
    (directory / "conf").mkdir(parents=True)
    for name, text in {"compose.yaml": FILE, ".env": "PASSWORD=one\n", "conf/index.html": "hello"}.items():
        (directory / name).write_text(text)


def test_project_keeps_its_data_and_image_through_a_failed_and_a_successful_import():
    with open_hosts(lambda machine: None) as hosts:
        project, worker = hosts.home / "shop", hosts.machines["w"]
        on_worker, on_laptop = hosts.locate("w", project), hosts.locate(LAPTOP, project)
        file = ("--file", str(project / "compose.yaml"))

        def swarm(*arguments, user=User.ADMIN, code=0):
            done = hosts.run_swarm(user, *arguments)
            print(f"$ swarm {shlex.join(arguments)}\n{done.stdout}{done.stderr}")
            assert done.returncode == code
            return done.stdout + done.stderr

        def compose(*arguments):
            done = hosts.run("w", "docker-compose", *file, *arguments)
            print(f"$ docker-compose {shlex.join(arguments)}\n{done.stdout}{done.stderr}")
            return done

        def describe_containers():
            template = "{{.State.Running}} {{.HostConfig.RestartPolicy.Name}}"
            return worker.docker("inspect", "--format", template, "shop-db-1", "shop-web-1").splitlines()

        def count_starts(directory):
            return swarm("exec", "shop_db", "--", "cat", f"{directory}/starts").split().count("one")

        hosts.log_in(User.ADMIN)
        hosts.log_in(User.DEPLOYER, "--stack", "shop")
        build_image(hosts, 1)
        write_project(on_worker)
        write_project(on_laptop)
        compose("up", "--detach").check_returncode()
        (on_worker / "db/inner/note").write_text("nested")
        os.chown(on_worker / "db", 70, 71)
        build_image(hosts, 2)  # as `docker compose pull` would

        assert "ask an admin" in swarm("import", "compose", "shop", "--yes", user=User.DEPLOYER, code=1)
        (on_worker / ".env").write_text("PASSWORD=two\n")
        assert "other values for PASSWORD" in swarm("import", "compose", "shop", "--yes", code=1)
        (on_worker / ".env").write_text("PASSWORD=one\n")

        (on_laptop / "conf/broken").touch()
        assert "Docker Compose again" in swarm("import", "compose", "shop", *file, "--yes", "--timeout", "10s", code=1)
        assert describe_containers() == ["true always", "true unless-stopped"]
        (on_laptop / "conf/broken").unlink()

        assert "would wait" not in swarm("import", "compose", "shop", "--yes")
        assert describe_containers() == ["false no", "false no"]
        # Each directory has Compose's two starts, the failed attempt's, which the undo has copied back, and this one.
        assert (count_starts("/data"), count_starts("/cache"), count_starts("/media")) == (4, 4, 4)
        assert swarm("exec", "shop_db", "--", "sh", "-c", "cat /version; stat -c %u:%g /data").split() == ["1", "70:71"]
        assert "nested" in swarm("exec", "shop_db", "--", "cat", "/data/inner/note")
        assert "nested" in swarm("exec", "shop_web", "--", "cat", "/inner/note")
        assert hosts.run(LAPTOP, "busybox", "wget", "-qO-", f"http://{worker.address}/").stdout == "hello"
        assert (on_worker / "db/starts").read_text().split() == ["one"] * 3
        for user in User:
            assert "nothing to change" in swarm("stack", "deploy", "shop", *file, user=user)

        for careless in (("start",), ("up", "--detach")):
            assert compose(*careless).returncode != 0
            assert [line.split()[0] for line in describe_containers()] == ["false", "false"]
        compose("down", "--volumes")
        assert compose("up", "--detach").returncode != 0
        assert count_starts("/media") == 4
