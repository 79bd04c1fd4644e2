"""Shared test setup: `--rewrite`, golden files and scenarios under `tests/testdata`, virtual time, and a real Docker
Engine.
"""

from __future__ import annotations

import difflib
import gc
import inspect
import io
import os
import shutil
import signal
import tarfile
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from typing import Any, TypeAlias

import pytest
from hypothesis import HealthCheck, given, settings, strategies

from tests import warm
from tests.ci import missing_tools
from tests.ci.durations import DurationReporter
from tests.ci.journal import Journal
from tests.ci.setup_retries import SetupRetrier
from tests.needs import NeedsPlugin

pytest_plugins = ("tests.budget", "tests.ci.tiers")

TESTDATA = Path(__file__).parent / "testdata"
SEPARATOR = "----"

settings.register_profile(
    "repeatable", deadline=None, derandomize=True, database=None, suppress_health_check=[HealthCheck.too_slow]
)
settings.register_profile("quick", settings.get_profile("repeatable"), max_examples=20)
# Draw the same examples on every run and set no deadline, so that neither chance nor machine load decides whether a commit
# passes. `--hypothesis-profile default` draws random examples, and `quick` draws fewer (see `tests/examples.py`).
settings.load_profile("repeatable")

Golden: TypeAlias = Callable[[str, str], None]
Scenario: TypeAlias = Callable[[str, Callable[[str], str]], None]


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--rewrite", action="store_true", help="regenerate golden files instead of comparing with them")
    parser.addoption(
        "--require",
        default="",
        metavar="NEED,...",
        help="fail instead of skipping if these needs, or `all`, are not met",
    )
    parser.addoption("--journal", type=Path, help="record the tests that pass in this file, and do not repeat them")
    parser.addoption("--record-durations", action="store_true", help="update tests/durations.txt")
    parser.addoption("--trace-tools", type=Path, help="record the undeclared tools that each test runs in this file")


@pytest.fixture
def golden(request: pytest.FixtureRequest) -> Golden:
    """Return `golden(name, text)`, which asserts that `text` equals the file `tests/testdata/<name>`, or writes it
    there with `--rewrite`.
    """

    def check(name: str, text: str) -> None:
        path = TESTDATA / name
        if request.config.getoption("--rewrite"):
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text)
            return
        wanted = path.read_text() if path.exists() else ""
        if text != wanted:
            lines = difflib.unified_diff(wanted.splitlines(), text.splitlines(), name, "now", lineterm="")
            pytest.fail("\n".join([*lines, "", "run pytest with --rewrite if the change is meant"]), pytrace=False)

    return check


@pytest.fixture
def scenario(golden: Golden) -> Scenario:
    """Return `scenario(name, run)`, which checks that in each block of the file, the input above `----` produces the
    output below it.

    `run` gets a block's input lines as one string and returns the output. Blocks are separated by an empty line; lines
    that start with `#` between blocks are comments and stay.
    """

    def check(name: str, run: Callable[[str], str]) -> None:
        written: list[str] = []
        for block in (TESTDATA / name).read_text().rstrip("\n").split("\n\n"):
            lines = block.split("\n")
            comments = [line for line in lines if line.startswith("#")]
            body = [line for line in lines if not line.startswith("#")]
            if not body:
                written.append("\n".join(comments))
                continue
            commands = body[: body.index(SEPARATOR)] if SEPARATOR in body else body
            output = run("\n".join(commands)).rstrip("\n")
            written.append("\n".join([*comments, *commands, SEPARATOR, *([output] if output else [])]))
        golden(name, "\n\n".join(written) + "\n")

    return check


# --- an ordinary user ---------------------------------------------------------------------------------------------------
NOBODY = 65534


@contextmanager
def without_root() -> Iterator[None]:
    """Run the block with an ordinary user's privileges. A process that was root becomes root again afterward."""
    if os.geteuid() != 0:
        yield
        return
    os.setresuid(NOBODY, NOBODY, 0)
    try:
        yield
    finally:
        os.setresuid(0, 0, 0)


@pytest.fixture
def ordinary_user() -> Callable[[], AbstractContextManager[None]]:
    """Return a context manager that drops root, so that permission errors can be tested even when the tests run as root."""
    return without_root


# --- virtual time -------------------------------------------------------------------------------------------------------
def pytest_itemcollected(item: pytest.Item) -> None:
    """Require a test to request `autojump_clock` itself. If only one of its fixtures did, the test would silently run
    in real time.
    """
    if not isinstance(item, pytest.Function) or "autojump_clock" not in item.fixturenames:
        return
    if "autojump_clock" not in inspect.signature(item.function).parameters:
        raise pytest.UsageError(f"{item.nodeid} must take autojump_clock itself, as its fixture does")


# --- speed --------------------------------------------------------------------------------------------------------------
@given(strategies.none())
def _first_example(_: None) -> None:
    """Make Hypothesis create its random generator before `gc.freeze`. Hypothesis asks the garbage collector for the
    generator's referrers, and frozen objects are not reported.
    """


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Iterator[None]:
    """Pause the garbage collector while the tests are imported, because almost all of those objects stay."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.enable()


def pytest_collection_finish() -> None:
    """Freeze the imported objects. They live until the process exits, so the garbage collector does not need to rescan
    them.
    """
    _first_example()
    gc.collect()
    gc.freeze()


@pytest.fixture(scope="session", autouse=True)
def warm_commands() -> Iterator[None]:
    """Run the commands of real clusters in forks of a preloaded process, to avoid importing the program each time."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("swarm.testing.daemons.run_command", warm.run)
        yield


@pytest.fixture(autouse=True)
def forget_command_prefix() -> None:
    """Undo what a command of an earlier test has set for its process."""
    from swarm.commands.common.streams import set_command_prefix

    set_command_prefix("")


# --- plugins ------------------------------------------------------------------------------------------------------------
def pytest_configure(config: pytest.Config) -> None:
    for number, default in ((signal.SIGINT, signal.default_int_handler), (signal.SIGHUP, signal.SIG_DFL)):
        if (
            signal.getsignal(number) is signal.SIG_IGN
        ):  # ignored in background jobs and under nohup, and child processes would inherit that
            signal.signal(number, default)
    config.pluginmanager.register(NeedsPlugin(filter(None, config.getoption("--require").split(","))))
    missing_tools.register_plugins(config)
    if journal := config.getoption("--journal"):
        config.pluginmanager.register(Journal(config, journal))
    logs = os.environ.get("SWARM_CI_LOGS")
    if logs or config.getoption("--record-durations"):
        config.pluginmanager.register(DurationReporter(config))
    if logs:
        config.pluginmanager.register(SetupRetrier(Path(logs)))


# --- a real Docker Engine -----------------------------------------------------------------------------------------------
TEST_IMAGE = "swarm-test-busybox:latest"
DOCKERFILE = (
    b'FROM scratch\nCOPY busybox /bin/busybox\nRUN ["/bin/busybox", "--install", "-s", "/bin"]\nCMD ["/bin/sh"]\n'
)


def build_busybox(api: Any) -> str:
    """Build an image with a shell on the client's engine. It uses this machine's static busybox, so no registry is needed."""
    busybox = shutil.which("busybox")
    assert busybox is not None, "the engine tests need a static busybox: apt-get install busybox-static"
    context = io.BytesIO()
    with tarfile.open(fileobj=context, mode="w") as tar:
        header = tarfile.TarInfo("Dockerfile")
        header.size = len(DOCKERFILE)
        tar.addfile(header, io.BytesIO(DOCKERFILE))
        tar.add(busybox, "busybox")
    context.seek(0)
    output = list(api.build(fileobj=context, custom_context=True, tag=TEST_IMAGE, rm=True, decode=True))
    errors = [message["error"] for message in output if "error" in message]
    assert not errors, errors
    return TEST_IMAGE


@pytest.fixture(scope="session")
def busybox_image() -> str:
    """Build the busybox image on this machine's engine and return its name."""
    import docker

    api = docker.from_env().api
    try:
        return build_busybox(api)
    finally:
        api.close()


@pytest.fixture(scope="session")
def image_builder() -> Callable[[Any], str]:
    """Return a function that builds the busybox image on an engine that the test started itself."""
    return build_busybox
