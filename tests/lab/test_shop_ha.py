"""Deploys the highly available variant of `examples/shop` with the commands of its README, and takes servers away."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.lab.events import EVENTS, measure_event, prepare_next_event
from tests.lab.servers import CLIENT_NEEDS
from tests.lab.shop import NEEDS, Audit, Shop, open_shop
from tests.lab.systems import HOST, SwarmHighlyAvailable

pytestmark = [pytest.mark.lab, pytest.mark.soak, pytest.mark.needs(*NEEDS, *CLIENT_NEEDS, "seaweedfs")]


@pytest.fixture(scope="module")
def shop() -> Iterator[Shop]:
    with open_shop("lab-shop_ha", SwarmHighlyAvailable, 3) as deployed:
        yield deployed


def test_upload_is_stored_in_the_bucket(shop: Shop) -> None:
    token = "a" * 32
    form = f"-F csrfmiddlewaretoken={token} -F item=gift -F attachment=@README.md"
    site = f"--insecure --resolve {HOST}:443:127.0.0.1 -H 'Origin: https://{HOST}' -b csrftoken={token} https://{HOST}"
    shop.system.run(f"curl -fsS {form} {site}")
    read = "from django.core.files.storage import default_storage as s; print(s.bucket.Object('README.md').get()['Body'].read())"
    assert "# A Django shop" in shop.system.run_in_application(read)


@pytest.mark.parametrize("event", ["power-off-database", "rolling-reboot"])
def test_shop_recovers_by_itself_with_all_orders(shop: Shop, event: str) -> None:
    assert prepare_next_event(shop)
    outcome = measure_event(shop, EVENTS[event])
    print(outcome)
    assert not outcome.problem and not outcome.interventions
    assert shop.audit_orders() == Audit()
