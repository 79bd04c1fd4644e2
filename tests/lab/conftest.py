"""The fixtures that the lab's suites share."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack

import pytest

from tests.lab.cluster import Cluster, open_cluster
from tests.lab.ledger import Ledger
from tests.lab.shop import Audit, Shop, open_shop
from tests.lab.systems import Swarm


@pytest.fixture(scope="module")
def start_cluster(request: pytest.FixtureRequest) -> Iterator[Callable[..., Cluster]]:
    """Return `open_cluster` without its first argument. A module calls it once, and its tests share the machines."""
    name = _name_lab(request)
    with ExitStack() as stack:
        yield lambda *arguments, **options: stack.enter_context(open_cluster(name, *arguments, **options))


@pytest.fixture
def ledger() -> Ledger:
    return Ledger()


@pytest.fixture(scope="module")
def shop(request: pytest.FixtureRequest) -> Iterator[Shop]:
    """Deploy `examples/shop` with swarm, on three servers or as many as an indirect parameter says. See `shop.NEEDS`."""
    with open_shop(_name_lab(request), Swarm, getattr(request, "param", 3)) as deployed:
        yield deployed


@pytest.fixture
def traffic(shop: Shop) -> Iterator[Ledger]:
    """Visit the shop during the test. Afterward, check that each confirmed order is stored once, and was handled."""
    with shop.run_traffic():
        yield shop.ledger
    assert shop.audit_orders() == Audit()


def _name_lab(request: pytest.FixtureRequest) -> str:
    return f"{request.path.parent.name}-{request.path.stem.removeprefix('test_')}"
