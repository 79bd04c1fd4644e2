"""Changing secrets, configs, networks, nodes and the cluster through the Docker API."""

from __future__ import annotations

import base64
from typing import Any

import pytest
import trio

from swarm.model.states import FileKind
from swarm.testing.world import World
from tests.actors.engine_api.clients import Docker, run_on_cluster


def encode_base64(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


async def update(docker: Docker, path: str, **changes: Any) -> None:
    """Read an object, change its spec, and send the whole spec back."""
    shown = await docker.get(path)
    await docker.post(f"{path}/update", {**shown["Spec"], **changes}, version=shown["Version"]["Index"])


@pytest.mark.parametrize("kind", FileKind)
def test_a_secret_or_config_is_created_relabelled_and_removed(kind: FileKind) -> None:
    async def story(world: World, docker: Docker) -> None:
        created = await docker.post(
            f"/{kind}s/create", {"Name": "pw", "Data": encode_base64("a"), "Labels": {"k": "v"}}
        )
        path = f"/{kind}s/{created['ID']}"
        before = await docker.get(path)
        await update(docker, path, Data=encode_base64("a"))  # as `docker stack deploy` does each time
        assert await docker.get(path) == before
        await update(docker, path, Labels={"n": "w"})
        after = await docker.get(path)
        assert (after["ID"], after["Spec"]["Labels"]) == (created["ID"], {"n": "w"})
        version = before["Version"]["Index"]
        status, text = await docker.refusal("POST", f"{path}/update", {"Name": "pw"}, version=version)
        assert (status, text[:22]) == (500, "update out of sequence")
        await docker.delete(path)
        assert (await docker.refusal("GET", path))[0] == 404

    run_on_cluster(story)


def test_service_runs_after_a_secret_update_and_a_later_scale() -> None:
    async def story(world: World, docker: Docker) -> None:
        id = (await docker.post("/secrets/create", {"Name": "pw", "Data": encode_base64("a")}))["ID"]
        use = {"SecretID": id, "SecretName": "pw", "File": {"Name": "pw", "UID": "0", "GID": "0", "Mode": 292}}
        container = {"Image": "process.invalid/sleep", "Command": ["sleep", "9"], "Secrets": [use]}
        await docker.post("/services/create", {"Name": "web", "TaskTemplate": {"ContainerSpec": container}})
        assert (await docker.refusal("DELETE", "/secrets/pw"))[0] == 400
        await update(docker, "/secrets/pw", Data=encode_base64("b"))
        await world.converge(within_s=60)
        await update(docker, "/services/web", Mode={"Replicated": {"Replicas": 2}})
        await world.converge(within_s=60)
        tasks = await docker.get("/tasks", filters={"service": ["web"], "desired-state": ["running"]})
        assert len(tasks) == 2 and all(task["Status"]["State"] == "running" for task in tasks)

    run_on_cluster(story)


def test_a_network_is_removed_once_the_tasks_of_a_removed_service_have_left_it() -> None:
    async def story(world: World, docker: Docker) -> None:
        sent = {
            "Name": "back",
            "Driver": "overlay",
            "IPAM": {"Config": [{"Subnet": "10.9.0.0/16"}]},
            "Attachable": True,
        }
        id = (await docker.post("/networks/create", sent))["Id"]
        assert (await docker.get("/networks/back"))["IPAM"]["Config"] == [
            {"Subnet": "10.9.0.0/16", "Gateway": "10.9.0.1"}
        ]
        template = {"ContainerSpec": {"Image": "nginx"}, "Networks": [{"Target": id}]}
        await docker.post("/services/create", {"Name": "web", "TaskTemplate": template})
        await trio.sleep(5)
        assert (await docker.refusal("DELETE", f"/networks/{id}"))[0] == 400
        await docker.delete("/services/web")
        await docker.delete(f"/networks/{id}")
        assert await docker.get("/networks") == []

    run_on_cluster(story)


def test_prune_removes_unused_networks() -> None:
    async def story(world: World, docker: Docker) -> None:
        for name, labels in (("idle", {}), ("kept", {"keep": "1"}), ("busy", {})):
            await docker.post(
                "/networks/create", {"Name": name, "Driver": "overlay", "Labels": labels, "Attachable": True}
            )
        template = {"ContainerSpec": {"Image": "nginx"}, "Networks": [{"Target": "busy"}]}
        await docker.post("/services/create", {"Name": "web", "TaskTemplate": template})
        assert await docker.post("/networks/prune", filters={"until": ["1h"]}) == {"NetworksDeleted": []}
        pruned = await docker.post("/networks/prune", filters={"label!": ["keep"]})
        assert pruned == {"NetworksDeleted": ["idle"]}
        assert [it["Name"] for it in await docker.get("/networks")] == ["kept", "busy"]

    run_on_cluster(story)


def test_nodes_and_cluster_settings_can_be_updated() -> None:
    async def story(world: World, docker: Docker) -> None:
        await update(docker, "/nodes/w1", Availability="drain", Labels={"zone": "a"})
        shown = await docker.get("/nodes", filters={"node.label": ["zone=a"]})
        assert [node["Spec"]["Availability"] for node in shown] == ["drain"]
        node = shown[0]["Version"]["Index"]
        status, text = await docker.refusal("POST", "/nodes/w1/update", {"Role": "x"}, version=node)
        assert (status, text[:28]) == (400, 'Role: invalid Role: "x"; mus')
        assert (await docker.refusal("DELETE", "/nodes/w1"))[0] == 400
        swarm = await docker.get("/swarm")
        swarm["Spec"]["Orchestration"]["TaskHistoryRetentionLimit"] = 2
        version = swarm["Version"]["Index"]
        await docker.post("/swarm/update", swarm["Spec"], version=version, rotateWorkerToken="true")
        after = await docker.get("/swarm")
        assert after["Spec"] == swarm["Spec"]
        assert after["JoinTokens"]["Worker"] != swarm["JoinTokens"]["Worker"]
        assert after["JoinTokens"]["Manager"] == swarm["JoinTokens"]["Manager"]
        changed = {
            "Orchestration": {"TaskHistoryRetentionLimit": 0},
            "Dispatcher": {"HeartbeatPeriod": 0},
            "Name": None,
        }
        await docker.post("/swarm/update", changed, version=after["Version"]["Index"])  # as docker-py does
        swarm["Spec"]["Orchestration"]["TaskHistoryRetentionLimit"] = 0
        after = await docker.get("/swarm")
        assert after["Spec"] == swarm["Spec"]
        assert await docker.get("/swarm/unlockkey") == {"UnlockKey": ""}
        locked = swarm["Spec"] | {"EncryptionConfig": {"AutoLockManagers": True}}
        await docker.post("/swarm/update", locked, version=after["Version"]["Index"])
        after = await docker.get("/swarm")
        assert after["Spec"] == locked
        key = (await docker.get("/swarm/unlockkey"))["UnlockKey"]
        assert key.startswith("SWMKEY-1-")
        await docker.post("/swarm/update", locked, version=after["Version"]["Index"], rotateManagerUnlockKey="true")
        second = (await docker.get("/swarm/unlockkey"))["UnlockKey"]
        assert key != second
        # Rotating the key bumped the cluster's version. A stale version is accepted if the request changes no setting,
        # since it overwrites nothing.
        await docker.post("/swarm/update", locked, version=after["Version"]["Index"], rotateManagerUnlockKey="true")
        assert second != (await docker.get("/swarm/unlockkey"))["UnlockKey"]
        old = {"version": after["Version"]["Index"]}
        status, text = await docker.refusal("POST", "/swarm/update", swarm["Spec"], **old)
        assert (status, text[:22]) == (500, "update out of sequence")
        assert (await docker.refusal("POST", "/swarm/unlock", {"UnlockKey": key}))[0] == 409

    run_on_cluster(story, workers=1)


def test_body_must_be_json_with_a_content_type() -> None:
    async def story(world: World, docker: Docker) -> None:
        for headers, body, text in (
            ((), b"{}", "unsupported Content-Type header ()"),
            ((("Content-Type", "application/json"),), b"{", "the request body is not valid JSON"),
            ((("Content-Type", "application/json"),), b"[" * 100_000, "the request body is not valid JSON"),
            ((("Content-Type", "application/json"),), b"[]", "the body: [] is not an object"),
        ):
            got = await docker.client.ask("POST", "/services/create", body, *headers)
            assert got.status == 400 and text in got.body.decode()

    run_on_cluster(story)
