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


def test_original_returns_after_a_volume_has_hidden_it(site):
    """The database starts in its image's volume, a second one starts in a named volume, and the mount is removed again."""
    seed, ledger = "219440014", Ledger()
    site.run_mistakes(seed, draw_first_file(seed, SERVERS[:1], [Storage.NAMED, *PORTABLE_STORAGES]), ledger, log)
    assert not ledger.violations, "\n".join(ledger.violations)
    assert len(ledger.histories) == 2


def test_moves_lose_no_acknowledged_write(site, seeds):
    for seed in map(str, seeds(budget_s=100)):
        ledger = Ledger()
        site.run_moves(seed, ledger, log)
        assert not ledger.violations, "\n".join(ledger.violations)
