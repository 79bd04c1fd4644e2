"""Tests which of an engine's images `swarm image prune --all` may remove."""

from __future__ import annotations

from typing import Any

from swarm.transfer.engine import LocalEngine
from swarm.transfer.messages import UnusedImage

PLACE = "127.0.0.1:5000"


class Engine(LocalEngine):
    """A fake engine with both styles of untagged images: old engines name them `<none>`, and new ones list no name."""

    def __init__(self) -> None:
        self.removed: list[str] = []

    async def list_images(self) -> list[dict[str, Any]]:
        return [
            {"Id": "used", "RepoTags": ["db:1"], "RepoDigests": [], "Size": 1},
            {"Id": "pushed", "RepoTags": [f"{PLACE}/images:1"], "RepoDigests": None, "Size": 1},
            {"Id": "old", "RepoTags": ["<none>:<none>"], "RepoDigests": ["<none>@<none>"], "Size": 2},
            {"Id": "new", "RepoTags": ["web:1", "swarm.invalid/web:1"], "RepoDigests": ["web@sha256:1"], "Size": 3},
            {"Id": "bare", "RepoTags": None, "Size": 4},
        ]

    async def list_used_image_ids(self) -> set[str]:
        return {"used"}

    async def remove_image(self, name: str) -> bool:
        self.removed.append(name)
        return name != "web:1"


async def test_unused_images_are_prunable_except_those_being_pushed() -> None:
    engine = Engine()
    assert await engine.list_unused_images(PLACE) == [
        UnusedImage("old", (), 2), UnusedImage("new", ("web:1", "web@sha256:1"), 3), UnusedImage("bare", (), 4)
    ]  # fmt: skip
    assert await engine.remove_unused_image(UnusedImage("old", (), 2))
    assert not await engine.remove_unused_image(UnusedImage("new", ("web:1", "web@sha256:1"), 3))
    assert engine.removed == ["old", "web:1", "web@sha256:1", "new"]
