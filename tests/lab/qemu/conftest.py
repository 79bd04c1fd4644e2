"""Gives each test an emulated server with a running stack.

A set-up takes many minutes, so a test inherits the server of the test before it, if that one passed and left what this
one needs. Otherwise it gets a new server. So any selection of tests can run, and one failure causes no other.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, closing

import pytest

from tests.lab.qemu.shop import FIRST_SERVICES, Shop, open_shop

HAS_FAILED = pytest.StashKey[bool]()


class SharedShop:
    """Keeps one shop between tests."""

    def __init__(self) -> None:
        self.shop: Shop | None = None
        self._stack = ExitStack()

    def replace(self, test_name: str, *, is_released: bool = False) -> None:
        self.close()
        self.shop = self._stack.enter_context(open_shop(f"qemu-{test_name}", is_released=is_released))

    def close(self) -> None:
        self.shop = None
        self._stack.close()


@pytest.fixture(scope="module")
def shared() -> Iterator[SharedShop]:
    with closing(SharedShop()) as opened:
        yield opened


def pytest_runtest_makereport(item: pytest.Item, call: pytest.CallInfo[None]) -> None:
    """Record a failure for the teardown. The session's count is too late, since `setup_retries.py` delays the reports."""
    if call.excinfo is not None:
        item.stash[HAS_FAILED] = True


@pytest.fixture(autouse=True)
def discard_after_failure(request: pytest.FixtureRequest, shared: SharedShop) -> Iterator[None]:
    yield
    if request.node.stash.get(HAS_FAILED, False):
        shared.close()


@pytest.fixture
def released_shop(request: pytest.FixtureRequest, shared: SharedShop) -> Shop:
    """Return a new shop that runs the old release. The test must upgrade it."""
    shared.replace(request.node.name, is_released=True)
    return shared.shop


@pytest.fixture
def shop(request: pytest.FixtureRequest, shared: SharedShop) -> Shop:
    """Return a shop that is in its declared state, and whose job has not finished."""
    if shared.shop is None or shared.shop.declared != FIRST_SERVICES:
        shared.replace(request.node.name)
    return shared.shop


@pytest.fixture
def finished_shop(request: pytest.FixtureRequest, shared: SharedShop) -> Shop:
    """Return a shop whose job has finished. Until then, each upgrade waits five minutes for the stack's release."""
    if shared.shop is None or not shared.shop.declared:
        shared.replace(request.node.name)
    shared.shop.finish_job()
    return shared.shop


@pytest.fixture
def abandoned_shop(request: pytest.FixtureRequest, shared: SharedShop) -> Shop:
    """Return a shop whose server is a node of some cluster, which the test may leave."""
    if shared.shop is None:
        shared.replace(request.node.name)
    shared.shop.abandon_stack()
    return shared.shop
