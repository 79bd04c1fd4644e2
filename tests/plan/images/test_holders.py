"""Tests the message of a task that cannot get its image from the nodes that have it."""

from __future__ import annotations

import pytest

from swarm.plan.images.holders import explain_unreachable_holders

IMAGE = "app:2@sha256:" + "1" * 64


@pytest.mark.parametrize(
    ("ready", "silent", "text"),
    [
        (["m1"], [], "m1 has the image, but TCP port 4243 is not reachable; see docs/install.md"),
        (["m1", "m3"], ["w1"], "m1 and m3 have the image, but TCP port 4243 is not reachable; see docs/install.md"),
        ([], ["m1"], "m1, the only node that has the image, does not respond"),
        ([], ["m1", "w1", "w2"], "m1, w1 and w2, which have the image, do not respond"),
    ],
)
def test_waiting_message_names_the_nodes_that_have_the_image(ready: list[str], silent: list[str], text: str) -> None:
    assert explain_unreachable_holders(IMAGE, ready, silent, 4243) == f"waiting for image app:2: {text}"
