"""Entry point of the `swarm` command, and of `python -m swarm`."""

from __future__ import annotations

import atexit
import gc
import io
import os
import sys

INTERRUPTED_EXIT_CODE = 130
"""The value of `ExitCode.INTERRUPTED`, duplicated here because Ctrl-C may interrupt the import of its module."""
GC_THRESHOLD_ALLOCATIONS = 200_000
"""The number of allocations between garbage collections. Most commands end before the first one; with Python's default,
they would spend a quarter of their time scanning freshly imported classes. A daemon sets its own thresholds.
"""


def main() -> None:
    """Run the command. Ctrl-C ends it without a traceback, even while it is loading."""
    try:
        _load_and_run()
    except KeyboardInterrupt:
        raise SystemExit(INTERRUPTED_EXIT_CODE) from None


def _load_and_run() -> None:
    """Hide secrets from the process list, then run the command."""
    from swarm.commands.local.hide_secrets import hide_secrets

    gc.set_threshold(GC_THRESHOLD_ALLOCATIONS)
    atexit.register(gc.freeze)  # skips the collections at interpreter shutdown
    _restart_in_utf8_mode()
    hide_secrets()
    _open_closed_streams()
    _use_utf8_output()
    # Imported late, because the secrets would be visible in the process list while the parser loads.
    from swarm.cli import main as run

    run()


def _restart_in_utf8_mode() -> None:
    """Restart the interpreter if it decodes arguments, variables and paths as ASCII, as in the C locale with
    `PYTHONUTF8=0`. That encoding cannot be changed in a running interpreter.
    """
    if sys.getfilesystemencoding() == "ascii" and sys.orig_argv[1:3] != ["-X", "utf8"]:
        os.execv(sys.executable, [sys.executable, "-X", "utf8", *sys.orig_argv[1:]])


def _use_utf8_output() -> None:
    """Write UTF-8 in every locale, as Docker does. Another encoding cannot represent every value."""
    if isinstance(sys.stdout, io.TextIOWrapper) and sys.stdout.encoding != "utf-8":
        sys.stdout.reconfigure(encoding="utf-8", errors="surrogateescape")


def _open_closed_streams() -> None:
    """Reopen standard streams that the caller closed, as in `swarm svc ls >&-`. Writing to a closed stdout still fails."""
    for number, name in enumerate(("stdin", "stdout", "stderr")):
        if getattr(sys, name) is None:
            os.open(os.devnull, os.O_RDWR if name == "stderr" else os.O_RDONLY)  # takes the lowest free descriptor
            setattr(sys, name, open(number, "w" if number else "r"))  # noqa: SIM115


if __name__ == "__main__":
    main()
