"""CSI volumes through the Docker API."""

from __future__ import annotations

from swarm.testing.world import World
from tests.actors.engine_api.clients import Docker, run_on_cluster

SENT = {
    "Name": "data",
    "Driver": "disks",
    "ClusterVolumeSpec": {"AccessMode": {"Scope": "single", "Sharing": "none", "MountVolume": {}}},
}


def test_cluster_volume_is_created_listed_updated_and_removed() -> None:
    async def story(world: World, docker: Docker) -> None:
        made = await docker.post("/volumes/create", SENT)
        assert await docker.post("/volumes/create", SENT) == made, "it is as wanted already"
        status, text = await docker.refusal("POST", "/volumes/create", {**SENT, "Driver": "others"})
        assert status == 409 and "already exists" in text
        assert (await docker.get("/volumes"))["Volumes"] == [made]
        assert (await docker.get("/volumes", filters={"driver": ["others"]}))["Volumes"] == []
        about = made["ClusterVolume"]
        spec = {**about["Spec"], "Availability": "drain"}
        await docker.ask("PUT", f"/volumes/{about['ID']}", {"Spec": spec}, version=about["Version"]["Index"])
        assert (await docker.get("/volumes/data"))["ClusterVolume"]["Spec"]["Availability"] == "drain"
        await docker.delete("/volumes/data")
        await world.converge(within_s=10)
        assert (await docker.get("/volumes"))["Volumes"] == []

    run_on_cluster(story)


def test_service_can_only_mount_an_existing_cluster_volume() -> None:
    async def story(world: World, docker: Docker) -> None:
        mount = {"Type": "cluster", "Source": "data", "Target": "/data", "ClusterOptions": {}}
        sent = {"Name": "db", "TaskTemplate": {"ContainerSpec": {"Image": "x", "Mounts": [mount]}}}
        status, text = await docker.refusal("POST", "/services/create", sent)
        assert status == 404 and "there is no CSI volume" in text
        await docker.post("/volumes/create", SENT)
        await docker.post("/services/create", sent)
        assert (await docker.refusal("DELETE", "/volumes/data"))[0] == 400

    run_on_cluster(story)
