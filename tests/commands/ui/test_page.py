"""Tests the web UI in a real Chromium against a fake daemon whose names and messages contain hostile markup."""

from __future__ import annotations

import json
import shlex
from collections.abc import AsyncGenerator, AsyncIterator, Iterator
from contextlib import aclosing, asynccontextmanager
from typing import Any
from urllib.parse import quote

import pytest
import trio
from attrs import evolve

from swarm.commands.ui import live_rows as row_builders
from swarm.executors.base import Stream
from swarm.model.alerts import Alert, AlertKind
from swarm.model.ids import Instant, NodeId, RevisionNumber, ServiceId, Slot, TaskId
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import Node, NodeStatus, Revision, Service, Task, TaskStatus, Volume
from swarm.model.reports.routes import RouteProblem, RouteStatus
from swarm.model.reports.views import BackupStatus, VolumeView
from swarm.model.specs import NodeDescription, ProcessSpec, Route, ServiceSpec, TaskSpec
from swarm.model.stacks import Release, ReleasePhase, ReleaseResult, ReleaseStep, StepVerb
from swarm.model.states import NodeState, TaskState
from swarm.plan.cluster_events import ClusterEvent, EventAction, EventSubject
from swarm.plan.ingress.traffic import RouteTraffic
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.control import (
    FollowLogs,
    ListNodes,
    ListRevisions,
    LogItem,
    NodeView,
    ServiceExplanation,
    ServiceView,
    SlotExplanation,
    TaskView,
)
from swarm.wire.messages.events import EventBatch, FollowEvents
from swarm.wire.messages.node import TaskLogLine
from swarm.wire.messages.overview import ClusterChanges, ReleaseSummary, VolumeSummary
from swarm.wire.messages.routes import ListRoutes
from swarm.wire.messages.traffic import GetTraffic, TrafficReport
from swarm.wire.messages.usage import GetClusterUsage, GetUsageHistory
from tests.commands.ui.browser import KEY, Page, serve_and_open_page

EVIL = "<img src=x onerror=document.title='owned'>"
NODES, TASKS = 1_000, 10_000
IS_OPEN = "document.querySelector('#detail h2')?.textContent"

pytestmark = [
    pytest.mark.integration,
    pytest.mark.timeout(900),  # a browser is slow on a busy host
    pytest.mark.needs("browser"),
]


def node(number: int) -> NodeView:
    description = NodeDescription(EVIL if not number else f"node{number}")
    return NodeView(Node(NodeId(f"n{number}"), description=description, status=NodeStatus(NodeState.READY)))


def task(number: int, state: TaskState = TaskState.RUNNING) -> TaskView:
    status = TaskStatus(state, error=EVIL if state is TaskState.FAILED else "", running_at=Instant(900.0))
    found = Task(TaskId(f"t{number}"), ServiceId("s"), RevisionNumber(1), Slot(number), NodeId(f"n{number % NODES}"))
    return TaskView(evolve(found, status=status), "web", "", EVIL, f"web.{number}")


WEB = ServiceView(Service(ServiceId("s"), ServiceSpec(EVIL, TaskSpec(ProcessSpec((EVIL,))))), TASKS, TASKS)


def generate_large_cluster(tasks: int) -> Iterator[ClusterChanges]:
    """Yield the initial state of a large cluster in batches, as the leader sends it."""
    yield ClusterChanges(tuple(map(node, range(NODES))), (WEB,), begins=True, more=True, now=Instant(1_000.0))
    for first in range(0, tasks, 500):
        yield ClusterChanges(
            tasks=tuple(map(task, range(first, min(tasks, first + 500)))), more=True, now=Instant(1_000.0)
        )
    yield ClusterChanges(now=Instant(1_000.0))


class FakeUiDaemon:
    """A fake daemon that streams a large cluster, followed by the changes that a test adds."""

    def __init__(self, tasks: int = TASKS) -> None:
        self._tasks = tasks
        self.readers = 0
        self.histories = 0
        self.traffic_polls = 0
        self._send, self._receive = trio.open_memory_channel[ClusterChanges](10)

    async def change(self, item: ClusterChanges) -> None:
        """Send a change to the page."""
        await self._send.send(item)

    async def get_link(self) -> FakeUiDaemon:
        return self

    async def ask(self, request: object, *, timeout_s: float) -> object:
        if isinstance(request, ListRevisions):
            self.histories += 1
            return (Revision(ServiceId("s"), RevisionNumber(1), WEB.service.spec, Instant(900.0), "@anna", EVIL),)
        if isinstance(request, GetTraffic):
            self.traffic_polls += 1
            return TrafficReport((RouteTraffic("shop.example.com", "/api", 120, 0, 3, 4, 80),), (EVIL,))
        if isinstance(request, ListRoutes):
            problem = RouteProblem("certificate", "warning", EVIL)
            status = RouteStatus("shop.example.com", "/api", EVIL, EVIL, "degraded", "valid", Instant(1e6), port=80)
            return (evolve(status, problems=(problem,)),)
        if isinstance(request, GetClusterUsage | GetUsageHistory):
            raise SwarmError(ErrorCode.INVALID, "unknown message")
        if isinstance(request, ListNodes):
            return (node(1),)
        return ServiceExplanation(
            WEB, (SlotExplanation(task(1), placed=False, text=EVIL, advice=EVIL, nodes=(EVIL,)),), (EVIL,)
        )

    @asynccontextmanager
    async def stream(self, request: object) -> AsyncIterator[AsyncIterator[Any]]:
        self.readers += 1
        try:
            if isinstance(request, FollowEvents):
                async with aclosing(self._events()) as events:
                    yield events
            else:
                yield self._output() if isinstance(request, FollowLogs) else self._changes()
        finally:
            self.readers -= 1

    async def _changes(self) -> AsyncIterator[ClusterChanges]:
        for item in generate_large_cluster(self._tasks):
            yield item
        async for item in self._receive:
            yield item

    async def _events(self) -> AsyncGenerator[EventBatch, None]:
        yield EventBatch((), index=1)

    async def _output(self) -> AsyncIterator[LogItem]:
        line = TaskLogLine(TaskId("t1"), NodeId("n1"), Stream.STDOUT, Instant(900.0), f"\x1b[31m{EVIL}\x1b[0m".encode())
        yield LogItem(line, "web.1", EVIL)
        await trio.sleep_forever()


async def test_large_cluster_can_be_navigated_by_keyboard() -> None:
    async with serve_and_open_page(FakeUiDaemon()) as page:
        assert KEY not in await page.run("location.href"), "the key would stay in the browser's history"
        await page.press("2")
        await page.until("document.querySelector('.grid').getAttribute('aria-rowcount') === '10001'")
        assert await page.run("document.querySelectorAll('.space .row').length") < 100, "only rows in sight are drawn"
        await page.press("End")
        await page.until("document.querySelector('.row.active .name')?.textContent === 'web.9999'")
        await page.press("/", *"web.4321", "Enter", "Home", "Enter")
        await page.until(f"{IS_OPEN} === 'web.4321'")
        await page.until("document.querySelector('[role=log]')?.textContent.includes('onerror')")
        await page.press("Escape")
        await page.until("document.querySelector('#detail').hidden && document.activeElement.role === 'grid'")


async def check_routes_view(daemon: FakeUiDaemon, page: Page) -> None:
    """Check that the Routes view appears with the first route, and asks for the traffic only once it is open."""
    assert await page.run("document.querySelector('#views [data-view=routes]').hidden")
    spec = evolve(WEB.service.spec, routes=(Route("shop.example.com", 80, "/api"),))
    await daemon.change(
        ClusterChanges(services=(evolve(WEB, service=evolve(WEB.service, spec=spec)),), now=Instant(1e3))
    )
    await page.until("!document.querySelector('#views [data-view=routes]').hidden")
    assert daemon.traffic_polls == 0
    await page.press("5")
    await page.until("document.querySelector('.space .requests')?.textContent")
    cells = await page.run("[...document.querySelectorAll('.space .cell')].map(cell => cell.textContent)")
    assert cells == ["shop.example.com/api", "degraded", f"{EVIL}:80", "120/s", "2.5 %", "80 ms", "valid, 11 d", EVIL]
    await page.press("Home", "Enter")
    await page.until(f"{IS_OPEN} === 'shop.example.com/api'")


async def test_live_updates_phone_layout_and_stream_cleanup() -> None:
    """These checks share one browser, because starting it takes longer than all of them together."""
    daemon = FakeUiDaemon(tasks=100)
    async with serve_and_open_page(daemon) as page:
        await page.press("ArrowDown", "Enter")
        await page.until(f"{IS_OPEN}?.includes('onerror')")
        await page.until("document.querySelector('[data-part=why] .advice')?.textContent.includes('onerror')")
        changed = ClusterChanges(services=(evolve(WEB, running=TASKS - 1),), tasks=(task(7, TaskState.FAILED),))
        await daemon.change(changed)
        await page.until("document.querySelector('#attention').textContent.includes('1 missing')")
        await page.until("document.querySelector('.space .state').textContent === '1 missing'")
        await page.until("document.querySelector('[data-part=failure] [role=log]')?.textContent.includes('onerror')")
        failed = ClusterEvent(EventSubject.TASK, EventAction.FAIL, "t7", "web.7", text=EVIL, at=Instant(990.0))
        await daemon.change(ClusterChanges(events=(failed, evolve(failed, id="t8", at=Instant(995.0)))))
        await page.press("4")
        await page.until("document.querySelector('.space .note')?.textContent.startsWith('2 times in 5 s: ')")
        await check_routes_view(daemon, page)
        await page.press("1")
        await daemon.change(ClusterChanges(gone=("s",)))
        await page.until("document.querySelector('.empty').textContent === 'There are no services.'")

        await page.resize(360, 640, phone=True)
        await page.run("location.hash = '#nodes/n5'")
        await page.until(f"{IS_OPEN} === 'node5'")
        assert await page.run("document.querySelector('#list').offsetWidth") == 0, "details take the place of the list"
        await page.run("document.querySelector('#detail button').click()")
        await page.until("document.querySelector('#list').offsetWidth === 360")
        assert await page.run("document.documentElement.scrollWidth") == 360, "nothing sticks out"

        with trio.fail_after(300):
            while daemon.readers > 1:  # the log stream of a closed detail view must end
                await trio.sleep(0.05)
        await page.call("Page.navigate", url="about:blank")
        with trio.fail_after(300):
            while daemon.readers:  # a closed page must stop watching the cluster
                await trio.sleep(0.05)
        await page.run("document.title = 'swarm'")


async def test_service_page_has_a_shareable_url() -> None:
    """The URL contains the service name but not the key, and also opens in another tab of anyone who has the page open."""
    daemon = FakeUiDaemon(tasks=10)
    address = "#services/" + quote(EVIL, safe="'")
    async with serve_and_open_page(daemon) as page:
        assert daemon.histories == 0, "nobody has asked"
        await page.run(f"location.hash = {json.dumps(address)}")
        await page.until(f"{IS_OPEN}?.includes('onerror')")
        await page.until("document.querySelector('[data-part=history]')?.textContent.includes('@anna')")
        changed = ClusterEvent(
            EventSubject.SERVICE, EventAction.UPDATE, "s", EVIL, by="@anna", text=EVIL, at=Instant(995.0)
        )
        await daemon.change(ClusterChanges(events=(changed,)))
        await page.until("document.querySelector('[data-part=events]')?.textContent.includes('@anna')")
        link = await page.run("document.querySelector('[data-part=link] button').title")
        assert link.endswith(address) and KEY not in link
        assert daemon.histories == 1
        commands = await page.run("[...document.querySelectorAll('.commands code')].map((it) => it.textContent)")
        assert len(commands) == 3 and all(EVIL in shlex.split(command) for command in commands)
        await page.run("window.isOld = true; sessionStorage.clear(); location.reload()")
        await page.until(f"!window.isOld && {IS_OPEN}?.includes('onerror')")


def make_stack_service(stack: str, name: str) -> ServiceView:
    spec = evolve(WEB.service.spec, name=name, labels={STACK_LABEL: stack})
    return ServiceView(Service(ServiceId(name), spec), 1, 1)


async def check_storage_views(daemon: FakeUiDaemon, page: Page) -> None:
    """Check the Volumes and Backups views, first with a leader that is too old for them."""
    await page.press("Escape", "6")
    await page.until("document.querySelector('.empty').textContent.includes('older version')")
    backup = BackupStatus(EVIL, (EVIL,), problem_kinds=("failed",), problems=(EVIL,))
    volume = VolumeSummary(VolumeView(Volume(EVIL), (EVIL,), (EVIL,), problem=EVIL, backups=(backup,)))
    alert = Alert("alert", AlertKind.RENEWAL_FAILED, EVIL, EVIL, EVIL, Instant(990.0), 1)
    await daemon.change(ClusterChanges(volumes=(volume,), alerts=(alert,), is_extended=True))
    for key, cells in (
        ("6", [EVIL, "blocked", EVIL, "", "no copy", "never (failed)", EVIL, EVIL]),
        ("7", [EVIL, "failed", EVIL, "never", "", "", EVIL]),
    ):
        await page.press(key)
        await page.until("document.querySelector('.space .cell')?.textContent")
        assert await page.run("[...document.querySelectorAll('.space .cell')].map(cell => cell.textContent)") == cells
        await page.press("Home", "Enter")
        await page.until("document.querySelector('#detail .reason')?.textContent.includes('onerror')")
    assert await page.run("[...document.querySelectorAll('#attention button')].map(it => it.textContent)") == [
        f"volume {EVIL}: blocked",
        f"backup of {EVIL}: failed",
        f"{EVIL}: certificate renewal fails",
    ]


async def check_silent_leader(daemon: FakeUiDaemon, page: Page, monkeypatch: pytest.MonkeyPatch) -> None:
    """Check that the page stops looking healthy when heartbeats stop, and recovers with the next one."""
    with monkeypatch.context() as patch:
        patch.setattr(row_builders, "SILENCE_TIMEOUT_S", 0.01)
        await daemon.change(ClusterChanges(is_extended=True))
        await page.until("document.querySelector('#trouble')?.textContent.startsWith('Not live')")
    assert "grayscale" in await page.run("getComputedStyle(document.querySelector('main')).filter")
    await daemon.change(ClusterChanges(is_extended=True))
    await page.until("!document.querySelector('#trouble, .stale')")


async def test_stacks_outages_storage_and_lost_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    """These checks share one browser, because starting it takes longer than all of them together."""
    daemon, stack = FakeUiDaemon(tasks=1), f"z/{EVIL}"
    rows = "[...document.querySelectorAll('.space .row:not([hidden])')].sort((a, b) => a.number - b.number)"

    async def wait_for_names(*names: str) -> None:
        await page.until(f"{rows}.map((row) => row.firstChild.textContent).join() === {json.dumps(','.join(names))}")

    step = ReleaseStep(StepVerb.UPDATE, "service", EVIL, EVIL)
    release = Release(stack, 7, created_at=Instant(990.0), message=EVIL, changes=(step,), phase=ReleasePhase.JOBS)
    async with serve_and_open_page(daemon) as page:
        services = tuple(make_stack_service(*names) for names in (("blog", "a"), (stack, "b"), ("blog", "c")))
        await daemon.change(ClusterChanges(services=services, releases=(ReleaseSummary(release, "@anna"),)))
        await wait_for_names(stack, "b", "Other services", EVIL, "blog", "a", "c")
        await page.press("ArrowDown", "Enter")
        shown = await page.until("document.querySelector('[data-part=releases]')?.textContent")
        assert all(text in shown for text in ("Release 7", "running jobs", "@anna", " ago", EVIL))

        failed = evolve(release, result=ReleaseResult.FAILED, error=f"migration {EVIL}")
        await daemon.change(ClusterChanges(releases=(ReleaseSummary(failed, "@anna"),)))
        await page.until("document.querySelector('.releases .error')?.textContent.startsWith('migration <img')")
        await page.until("document.querySelector('#attention').textContent.endsWith('release failed')")

        canceled = {"stack": "shop", "is_deployment": True, "tone": "idle"}
        arguments = json.dumps([[], [canceled], [{"subject": "stack", "name": "shop", "tone": "bad"}]])
        module = "new URL('stacks.js', document.querySelector('script[src]').src)"
        await page.run(
            f"void import({module}).then((it) => window.shop = it.buildStackRows(...{arguments}).get('shop'))"
        )
        assert await page.until("window.shop?.tone") == "bad"

        # An outage comes first, both within its stack and above the stack whose release has failed.
        await daemon.change(ClusterChanges(services=(services[0], evolve(services[2], running=0)), failing=("a",)))
        await wait_for_names("blog", "c", "a", stack, "b", "Other services", EVIL)
        assert await page.run(f"{rows}[0].querySelector('.state').textContent") == "1 service down"
        assert await page.run("document.querySelector('#attention .outage').textContent") == "c is down"
        await page.press("/", *"blog")
        await wait_for_names("blog", "c", "a")
        await page.press("Escape")
        await daemon.change(ClusterChanges(gone=("a", "b", "c", release.id)))
        await wait_for_names(EVIL)
        await check_storage_views(daemon, page)
        await check_silent_leader(daemon, page, monkeypatch)
