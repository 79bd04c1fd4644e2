"""Drives a real Chromium over its debugging protocol for the web UI tests."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import tempfile
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from itertools import count
from typing import Any, cast

import trio
from trio_websocket import WebSocketConnection, open_websocket_url

from swarm.commands.ui.daemon import DaemonConnection
from swarm.commands.ui.site import UiRequestHandler
from swarm.http.server import HttpServer

KEY = "c0ffee"
NAMES = ("chromium", "chromium-browser", "google-chrome")
START_S = STEP_S = 300.0
FLAGS = (
    "--headless=new",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--disable-dev-shm-usage",
    "--remote-debugging-port=0",
)


def chromium() -> str | None:
    """Return the path of a Chromium executable on this host, or None."""
    return next(filter(None, map(shutil.which, NAMES)), None)


class Page:
    """A browser tab."""

    def __init__(self, socket: WebSocketConnection) -> None:
        self._socket = socket
        self._numbers = count(1)
        self.complaints: list[str] = []
        """The page's exceptions, console errors, and content security policy violations."""

    async def call(self, method: str, **parameters: Any) -> dict[str, Any]:
        """Send a debugging protocol command and return its result."""
        number = next(self._numbers)
        await self._socket.send_message(json.dumps({"id": number, "method": method, "params": parameters}))
        while True:
            message = json.loads(await self._socket.get_message())
            self._note(message)
            if message.get("id") == number:
                assert "error" not in message, message["error"]
                result: dict[str, Any] = message["result"]
                return result

    def _note(self, message: dict[str, Any]) -> None:
        what = message.get("params", {})
        if message.get("method") == "Runtime.exceptionThrown":
            self.complaints.append(json.dumps(what["exceptionDetails"]))
        if message.get("method") == "Log.entryAdded" and what["entry"]["level"] == "error":
            self.complaints.append(what["entry"]["text"])

    async def run(self, script: str) -> Any:
        """Evaluate a JavaScript expression and return its value."""
        answer = await self.call("Runtime.evaluate", expression=script, awaitPromise=True, returnByValue=True)
        assert "exceptionDetails" not in answer, answer["exceptionDetails"]
        return answer["result"].get("value")

    async def until(self, script: str) -> Any:
        """Poll a JavaScript expression until it is truthy, and return that value."""
        with trio.move_on_after(STEP_S):
            while not (found := await self.run(script)):
                await trio.sleep(0.05)
            return found
        text = str(await self.run("document.body.innerText"))[:600]
        raise AssertionError(f"never true: {script}\n{self.complaints}\n{text}")

    async def press(self, *keys: str) -> None:
        """Press keys, given by their JavaScript key names."""
        for key in keys:
            text = {"Enter": "\r"}.get(key, key if len(key) == 1 else "")
            codes = {"Enter": 13, "Escape": 27, "Tab": 9, "ArrowDown": 40, "ArrowUp": 38, "End": 35, "Home": 36}
            options = {"key": key, "windowsVirtualKeyCode": codes.get(key, 0), "code": key if key in codes else ""}
            await self.call("Input.dispatchKeyEvent", type="keyDown", text=text, **options)
            await self.call("Input.dispatchKeyEvent", type="keyUp", **options)

    async def click(self, selector: str) -> None:
        """Click an element with the mouse, which unlike a script counts as a user's gesture."""
        await self.until(f"!!document.querySelector({json.dumps(selector)})")
        box = await self.run(
            f"{{ const it = document.querySelector({json.dumps(selector)}); it.scrollIntoView({{block: 'center'}});"
            "it.getBoundingClientRect().toJSON() }"
        )
        position = {"x": box["x"] + box["width"] / 2, "y": box["y"] + box["height"] / 2}
        for kind in ("mousePressed", "mouseReleased"):
            await self.call("Input.dispatchMouseEvent", type=kind, button="left", clickCount=1, **position)

    async def resize(self, width: int, height: int, *, phone: bool = False, dark: bool = False) -> None:
        """Emulate a screen of the given size and color scheme."""
        await self.call(
            "Emulation.setDeviceMetricsOverride",
            width=width,
            height=height,
            deviceScaleFactor=2 if phone else 1,
            mobile=phone,
        )
        scheme = {"name": "prefers-color-scheme", "value": "dark" if dark else "light"}
        await self.call("Emulation.setEmulatedMedia", features=[scheme])


@asynccontextmanager
async def open_page(url: str, *extra_flags: str, netns_prefix: Sequence[str] = ()) -> AsyncIterator[Page]:
    """Open `url` in a new browser process and yield the page."""
    program = chromium()
    assert program is not None, f"this test needs a browser: install one of {', '.join(NAMES)}"
    flags = [*FLAGS, *(["--no-sandbox"] if os.geteuid() == 0 else [])]  # the browser does not start as root otherwise
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        command = [*netns_prefix, program, *flags, *extra_flags, f"--user-data-dir={folder}", "about:blank"]
        child = await trio.lowlevel.open_process(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        try:
            port = trio.Path(folder, "DevToolsActivePort")
            with trio.fail_after(START_S):
                while not await port.exists() or len((await port.read_text()).splitlines()) < 2:
                    assert child.poll() is None, "the browser has ended"
                    await trio.sleep(0.1)
            number, path = (await port.read_text()).splitlines()[:2]
            async with open_websocket_url(f"ws://127.0.0.1:{number}{path}", max_message_size=1 << 28) as whole:
                target = await Page(whole).call("Target.createTarget", url="about:blank")
                tab = f"ws://127.0.0.1:{number}/devtools/page/{target['targetId']}"
                async with open_websocket_url(tab, max_message_size=1 << 28) as socket:
                    page = Page(socket)
                    for domain in ("Page", "Runtime", "Log"):
                        await page.call(f"{domain}.enable")
                    await page.call("Page.navigate", url=url)
                    yield page
        finally:
            child.terminate()
            with trio.CancelScope(shield=True):
                await child.wait()


@asynccontextmanager
async def serve_and_open_page(fake_daemon: object) -> AsyncIterator[Page]:
    """Serve the UI, open it in a browser, and yield the page once it is fully loaded."""
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(
            HttpServer(UiRequestHandler(cast(DaemonConnection, fake_daemon), KEY).answer).serve, listener
        )
        async with open_page(f"http://127.0.0.1:{listener.socket.getsockname()[1]}/#key={KEY}") as page:
            await page.until("document.querySelector('#link')?.dataset.state === 'live'")
            yield page
            assert page.complaints == []
            assert await page.run("document.title") == "swarm", "a text became markup"
            assert await page.run("document.querySelectorAll('img').length") == 0
        nursery.cancel_scope.cancel()
