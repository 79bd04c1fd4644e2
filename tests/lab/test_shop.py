"""Deploys `examples/shop` on three servers with the commands of its README, and checks that it keeps its orders."""

from __future__ import annotations

import pytest

from tests.lab.events import EVENTS, measure_event
from tests.lab.images import build_nginx
from tests.lab.shop import NEEDS, Audit, Shop
from tests.lab.systems import read_instructions

pytestmark = [pytest.mark.lab, pytest.mark.needs(*NEEDS)]


@pytest.mark.parametrize("event", ["restart-daemon", "kill-web"])
def test_shop_recovers_by_itself_with_all_orders(shop: Shop, event: str) -> None:
    outcome = measure_event(shop, EVENTS[event])
    assert not outcome.problem and not outcome.interventions
    assert shop.audit_orders() == Audit()


@pytest.mark.usefixtures("traffic")
def test_nginx_finds_the_application_through_the_engines_resolver(shop: Shop) -> None:
    for node in shop.system.nodes:
        node.load_images(build_nginx())
    shop.system.run(read_instructions()["add nginx"])
    assert shop.wait_for_site(), shop.ledger.list_failed()[-3:]
    assert '"POST / HTTP/1.1" 302' in shop.system.run("swarm svc logs shop_nginx")
