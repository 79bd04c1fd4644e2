"""Tests usage, charts, logs, commands and incidents in a real Chromium."""

from __future__ import annotations

import json
from itertools import product

import pytest
from attrs import evolve

from swarm.runtime.errors import ErrorCode, SwarmError
from tests.commands.ui.browser import Page, serve_and_open_page
from tests.commands.ui.shop import CAUSE, DB, FENCE, NODE_LOSS, OLD_LINE, RECOVERY, FakeShopDaemon

LOGS = "document.querySelector('[data-part=output] [role=log]')"

pytestmark = [
    pytest.mark.integration,
    pytest.mark.timeout(900),  # a browser is slow on a busy host
    pytest.mark.needs("browser"),
]


async def wait_for_texts(page: Page, selector: str, *texts: str) -> None:
    found = f"[...document.querySelectorAll({json.dumps(selector)})].map((it) => it.textContent)"
    await page.until(f"{found}.sort().join('|') === {json.dumps('|'.join(sorted(texts)))}")


async def list_sections(page: Page) -> list[str]:
    return list(
        await page.run("[...document.querySelectorAll('[data-part]:not(:empty)')].map((it) => it.dataset.part)")
    )


async def search_logs(page: Page, text: str) -> None:
    await page.click("[data-part=output] input")
    await page.run("document.activeElement.select()")
    await page.press(*text)


async def check_old_line_is_found(page: Page) -> None:
    await page.until(f"{LOGS}?.textContent.includes('/orders/5999')")
    assert "ERROR" not in await page.run(f"{LOGS}.textContent")
    await search_logs(page, "7 & co")  # 7 is also the key of a view, and & separates query parameters
    await page.until(f"{LOGS}.childElementCount === 1 && {LOGS}.textContent.endsWith({json.dumps(OLD_LINE)})")


async def test_healthy_service_shows_usage_charts_and_logs() -> None:
    daemon = FakeShopDaemon()
    async with serve_and_open_page(daemon) as page:
        await page.resize(1280, 720)
        await wait_for_texts(page, ".space .memory", "180 MiB", "60 MiB", "120 MiB")
        await page.press("3")
        await wait_for_texts(page, ".space .memory", "1 GiB of 4 GiB", "4 GiB total")
        await wait_for_texts(page, ".space .full", "38 GiB of 40 GiB")
        await wait_for_texts(page, ".space .address", "10.0.0.1", "10.0.0.2")

        await page.run("location.hash = '#services/shop_web'")
        await wait_for_texts(page, "[data-metric=memory_bytes] figcaption span", "peak 120 MiB, limit 512 MiB")
        await wait_for_texts(page, ".legend span", "restart")
        assert (await list_sections(page))[:4] == ["head", "usage", "output", "commands"]
        assert await page.run(f"{LOGS}.getBoundingClientRect().bottom < innerHeight")
        await page.click(".ranges :last-child")
        await wait_for_texts(page, "[data-metric=memory_bytes] figcaption span", "peak 500 MiB, limit 512 MiB")
        await wait_for_texts(page, ".legend span", "release", "restart", "failed task")
        assert await page.run("document.querySelectorAll('[data-metric=cpus] [data-mark]').length") == 3
        assert await page.run("document.querySelectorAll('[data-metric=cpus] polyline').length") == 2, "a gap stays"

        await check_old_line_is_found(page)
        assert (daemon.log_requests[-1].text, daemon.log_requests[-1].tail) == ("7 & co", None)
        await search_logs(page, "GET")
        await page.until("document.querySelector('[data-part=output]').textContent.includes('Many lines match')")
        await page.until(f"{LOGS}.textContent.includes('/orders/5999')")

        daemon.log_requests.clear()
        await daemon.change(SwarmError(ErrorCode.UNAVAILABLE, "the manager is no longer the leader"))
        await page.run(f"{LOGS}.replaceChildren()")
        await page.until(f"{LOGS}.textContent.includes('/orders/5999')")
        assert daemon.log_requests[0].text == "GET", "the logs are read again from the new leader"


async def test_lost_node_is_stated_once_with_commands_to_copy() -> None:
    daemon = FakeShopDaemon()
    async with serve_and_open_page(daemon) as page:
        await daemon.change(NODE_LOSS)
        await wait_for_texts(page, "#incidents .effects li", "service shop_db: down", "volume pgdata: node down")
        for width in (390, 900, 1280):
            await page.resize(width, 800, phone=width == 390)
            for address in ("services", "nodes", "volumes", "nodes/w1", "volumes/pgdata", "stacks/shop"):
                await page.run(f"location.hash = '#{address}'")
                await page.until(f"document.querySelector('#detail').hidden === {json.dumps('/' not in address)}")
                text = await page.run("new Promise(requestAnimationFrame).then(() => document.body.innerText)")
                assert (text.count(CAUSE), text.count(FENCE)) == (1, 1), (width, address)
                assert await page.run("document.documentElement.scrollWidth") == width
                assert await page.run("document.querySelector('#attention').hidden")

        await page.run("location.hash = '#services/shop_db'")
        await page.until("document.querySelector('[data-part=why]')?.textContent.includes('waits')")
        assert (await page.run("document.body.innerText")).count(CAUSE) == 1
        assert (await list_sections(page))[:4] == ["head", "incidents", "usage", "output"]

        await page.call("Browser.grantPermissions", permissions=["clipboardReadWrite", "clipboardSanitizedWrite"])
        await page.click(".steps li:last-child .copy")
        await page.until(f"navigator.clipboard.readText().then((text) => text === {json.dumps(FENCE)})")
        # An origin that is not secure has no navigator.clipboard.
        await page.run("window.clipboard = navigator.clipboard; delete Navigator.prototype.clipboard")
        await page.click(".commands li:last-child .copy")
        await page.until("clipboard.readText().then((text) => text === 'swarm svc rollback shop_db')")

        health = NODE_LOSS.conditions[0]
        waiting = evolve(health, conditions=(evolve(health.conditions[0], label="down, waiting for a volume"),))
        await daemon.change(evolve(NODE_LOSS, services=(evolve(DB, running=0),), conditions=(waiting,)))
        await wait_for_texts(page, ".chosen .state", "down, waiting for a volume")
        for width, address in product((800, 1120, 1280), ("services", "services/shop_db")):
            await page.resize(width, 800)
            await page.run(f"location.hash = '#{address}'")
            await page.until(f"document.querySelector('#detail').hidden === {json.dumps('/' not in address)}")
            cells = "[...document.querySelectorAll('.space .state, .space .row')]"
            assert await page.run(f"{cells}.every((it) => it.scrollWidth <= it.clientWidth)"), (width, address)

        own = evolve(health, conditions=(evolve(health.conditions[0], cause=""),))
        await daemon.change(evolve(NODE_LOSS, conditions=(own,)))
        await wait_for_texts(page, "[data-part=advice]", "To place it: add a node")

        await daemon.change(RECOVERY)
        await page.until("!document.querySelector('.incident')")


async def test_older_leader_has_no_history_and_no_causes() -> None:
    daemon = FakeShopDaemon(is_older=True)
    async with serve_and_open_page(daemon) as page:
        await page.run("location.hash = '#services/shop_web'")
        await page.until("document.querySelector('[data-part=usage]')?.textContent.includes('keeps no history')")
        await wait_for_texts(page, "[data-metric=memory_bytes] figcaption span", "peak 120 MiB, limit 512 MiB")
        await check_old_line_is_found(page)
        await daemon.change(evolve(NODE_LOSS, conditions=()))
        await wait_for_texts(page, "#attention button", "shop_db is down", "w1: down")
        await page.run("location.hash = '#services/shop_db'")
        await page.until("document.querySelector('[data-part=why]')?.innerText.includes('w1 has been down')")
        assert (await list_sections(page))[:3] == ["head", "why", "usage"]
        await page.run("location.hash = '#nodes'")
        await wait_for_texts(page, ".space .memory", "4 GiB total", "4 GiB total")
