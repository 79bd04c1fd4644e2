"""Errors have the message prefix and the status code that Docker Swarm clients look for."""

from __future__ import annotations

from typing import Any

import trio

from swarm.testing.world import World
from tests.actors.engine_api.clients import Docker, run_on_cluster
from tests.actors.engine_api.clients import docker as client_of

USE = {"SecretName": "pw", "File": {"Name": "pw", "UID": "0", "GID": "0", "Mode": 292}}


def test_errors_start_with_dockers_message_and_end_with_our_hint() -> None:
    async def story(world: World, docker: Docker) -> None:
        secret = {"Name": "pw", "Data": "YQ=="}
        id = (await docker.post("/secrets/create", secret))["ID"]
        await docker.post("/configs/create", secret)
        back = {"Name": "back", "Driver": "overlay"}
        network = (await docker.post("/networks/create", back))["Id"]
        container = {"Image": "nginx", "Secrets": [{"SecretID": id, **USE}]}
        web = {"Name": "web", "TaskTemplate": {"ContainerSpec": container, "Networks": [{"Target": "back"}]}}
        service = (await docker.post("/services/create", web))["ID"]
        nodes = {node["Spec"]["Role"]: node for node in await docker.get("/nodes")}
        manager, worker = nodes["manager"], nodes["worker"]
        for method, path, body, status, words, ours in (
            ("POST", "/secrets/create", secret, 409, "secret pw already exists", "swarm secret update"),
            ("POST", "/configs/create", secret, 409, "config pw already exists", "swarm config update"),
            ("POST", "/secrets/create", {"Name": "b", "Data": "%"}, 400, "Data: illegal base64 data", ""),
            ("POST", "/networks/create", back, 409, "network with name back already exists", "swarm network"),
            ("POST", "/services/create", web, 409, "name conflicts with an existing object: service web already", ""),
            ("DELETE", "/secrets/pw", None, 400, "secret 'pw' is in use by the following service: web", "--secret-rm"),
            ("DELETE", f"/networks/{network}", None, 400, f"network {network} is in use by service {service}", "web"),
            ("DELETE", f"/nodes/{worker['ID']}", None, 400, f"node {worker['ID']} is not down and can't be", "w1"),
            (
                "DELETE",
                f"/nodes/{manager['ID']}?force=1",
                None,
                400,
                f"node {manager['ID']} is a cluster manager and is a member of the raft cluster. It must be demoted to "
                "worker before removal",
                "swarm node demote",
            ),
            ("POST", "/swarm/leave", {}, 503, "You are attempting to leave the swarm", "destroys the cluster"),
            ("POST", "/swarm/init", {}, 503, "This node is already part of a swarm", ""),
        ):
            got = await docker.refusal(method, path, body)
            assert got[0] == status and got[1].startswith(words) and ours in got[1], got

        async def updated(path: str, **changes: Any) -> tuple[int, str]:
            shown = await docker.get(path)
            spec = shown["Spec"] | changes
            return await docker.refusal("POST", f"{path}/update", spec, version=shown["Version"]["Index"])

        for path, changes, words in (
            (f"/nodes/{manager['ID']}", {"Role": "worker"}, "attempting to demote the last manager of the swarm"),
            ("/secrets/pw", {"Name": "other"}, "only updates to Labels are allowed"),
            ("/swarm", {"Name": "prod"}, "Name: 'prod' is not supported: swarm spec must be named \"default\""),
        ):
            status, text = await updated(path, **changes)
            assert status == 400 and text.startswith(words), text

    run_on_cluster(story, workers=1)


def test_open_connection_reflects_promotion_and_demotion_of_its_node() -> None:
    async def story(world: World, docker: Docker) -> None:
        async def become(role: str) -> None:
            node = await other.get("/nodes/w1")
            await other.post("/nodes/w1/update", node["Spec"] | {"Role": role}, version=node["Version"]["Index"])
            while (await docker.get("/info"))["Swarm"]["ControlAvailable"] != (role == "manager"):
                await trio.sleep(0.01)

        async with client_of(world, "m1") as other:
            for _ in range(2):
                status, text = await docker.refusal("GET", "/nodes")
                assert status == 503 and text.startswith("This node is not a swarm manager")
                await become("manager")
                assert len(await docker.get("/nodes")) == 4
                await become("worker")

    run_on_cluster(story, managers=3, workers=1, node="w1")


def test_force_new_cluster_recovers_a_manager_that_lost_quorum() -> None:
    async def story(world: World, docker: Docker) -> None:
        web = {"Name": "web", "TaskTemplate": {"ContainerSpec": {"Image": "nginx"}}}
        await docker.post("/services/create", web)
        id = (await docker.get("/info"))["Swarm"]["NodeID"]
        for name in ("m2", "m3"):
            await world.crash(name)
        spec = {"Labels": {"a": "b"}, "EncryptionConfig": {"AutoLockManagers": True}}
        force = {"ListenAddr": "0.0.0.0:2377", "ForceNewCluster": True, "Spec": spec, "SubnetSize": 24}
        status, text = await docker.refusal("POST", "/swarm/init", force | {"DataPathPort": 7789})
        assert status == 400 and text.startswith("ForceNewCluster: ")
        assert await docker.post("/swarm/init", force) == id
        assert [node["ID"] for node in await docker.get("/nodes") if "ManagerStatus" in node] == [id]
        assert [service["Spec"]["Name"] for service in await docker.get("/services")] == ["web"]
        assert (await docker.get("/swarm"))["Spec"].items() >= spec.items()
        for name in ("m2", "m3"):
            await docker.delete(f"/nodes/{world.nodes[name].node_id}?force=true")

    run_on_cluster(story, managers=3)
