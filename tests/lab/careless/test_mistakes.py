"""Makes random mistakes with real PostgreSQL, MariaDB and Redis servers, and with SQLite, on two machines.

A seed determines the commands, but not their timing. `python -m tests.lab.careless` runs many sequences with moves.
"""

from __future__ import annotations

import pytest

from tests.careless.databases import SERVERS
from tests.careless.ledger import Ledger
from tests.careless.sequence import draw_first_file
from tests.careless.stack_file import PORTABLE_STORAGES, Storage
from tests.lab.careless.commands import log
from tests.lab.careless.site import open_site

pytestmark = [pytest.mark.lab, pytest.mark.needs("micromamba")]


@pytest.fixture(scope="module")
def site():
    with open_site("mistakes") as site:
        yield site


@pytest.mark.parametrize("database", SERVERS, ids=lambda database: database.image)
def test_mistakes_lose_no_acknowledged_write(site, database, seeds):
    for seed in map(str, seeds(budget_s=30)):
        first, ledger = draw_first_file(seed, [database], [Storage.NAMED, *PORTABLE_STORAGES]), Ledger()
        site.run_mistakes(seed, first, ledger, log)
        assert not ledger.violations, "\n".join(ledger.violations)


def test_moves_lose_no_acknowledged_write(site, seeds):
    for seed in map(str, seeds(budget_s=100)):
        ledger = Ledger()
        site.run_moves(seed, ledger, log)
        assert not ledger.violations, "\n".join(ledger.violations)
