"""Releases good, slow and crashing versions of `examples/shop` under visits, with its uploads volume and without it."""

from __future__ import annotations

import json
import time
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from tests.lab.events import deploy_change, deploy_crash
from tests.lab.ledger import Ledger
from tests.lab.shop import NEEDS, Shop

pytestmark = [pytest.mark.lab, pytest.mark.needs(*NEEDS)]

SLOW_START_S = 20


@contextmanager
def start_slowly(shop: Shop) -> Iterator[None]:
    """Make the versions that are released in the block load their application slowly."""
    file = shop.system.project / "shop/wsgi.py"
    original = file.read_text()
    file.write_text(f"import time\ntime.sleep({SLOW_START_S})\n{original}")
    yield
    file.write_text(original)


def release(shop: Shop, kind: str) -> None:
    node = shop.system.nodes[-1]
    if kind == "slow":
        with start_slowly(shop):
            deploy_change(shop, node)
    else:
        (deploy_crash if kind == "crash" else deploy_change)(shop, node)
    assert shop.wait_for_site(visits=3), shop.ledger.list_failed()[-3:]


@pytest.mark.timeout(3600)
@pytest.mark.parametrize(
    "series",
    [
        pytest.param(["good", "crash", "slow"], id="short"),
        pytest.param(
            ["good", "crash", "good", "good", "good", "crash", "slow", "good"] * 5, id="long", marks=pytest.mark.soak
        ),
    ],
)
@pytest.mark.parametrize("has_volume", [True, False], ids=["volume", "no volume"])
def test_good_releases_fail_no_visit_and_crashing_ones_need_no_command(
    shop: Shop, traffic: Ledger, has_volume: bool, series: list[str]
) -> None:
    override = shop.system.project / "compose.override.yaml"
    override.write_text("services: {web: {}}" if has_volume else "services: {web: {volumes: !reset []}}")
    shop.system.run("swarm stack deploy shop --yes")
    failed = {}
    for number, kind in enumerate(series):
        began_at = time.time()
        release(shop, kind)
        visits = [visit for visit in traffic.orders if visit.sent_at >= began_at]
        errors = [visit.error for visit in visits if visit.error]
        longest_s = max(visit.answered_at - visit.sent_at for visit in visits)
        print(f"{kind}: {len(errors)} of {len(visits)} visits failed, and the longest took {longest_s:.1f} s")
        latest = json.loads(shop.system.run("swarm stack history shop --format json"))[0]
        assert (latest["result"], shop.interventions) == ("failed" if kind == "crash" else "succeeded", [])
        if errors and kind != "crash":
            failed[number, kind] = errors
    assert not failed
