"""Entry point of the `swarm` command, and of `python -m swarm`."""

from __future__ import annotations

import os
import sys

from swarm.commands.fork_client import ran
from swarm.commands.local.hiding import hide_secrets


def main() -> None:
    """Hide typed secrets before anything else is loaded, then run the command, in a copy of the daemon if there is one."""
    hide_secrets()
    _open_closed_streams()
    if not ran(sys.argv[1:]):
        _keep_no_generated_sources()
        from swarm.cli import main as run

        run()


def _keep_no_generated_sources() -> None:
    """Have attrs forget the source of what it generates for 800 classes. A daemon would hold 2.5 MB of it for debuggers."""
    import linecache
    from typing import Any

    class Sources(dict[str, Any]):
        def setdefault(self, name: str, source: Any = None) -> Any:
            return source

    linecache.cache = Sources()


def _open_closed_streams() -> None:
    """Open standard streams that the caller has closed, as `swarm svc ls >&-` does. What is written to such an output fails."""
    for number, name in enumerate(("stdin", "stdout", "stderr")):
        if getattr(sys, name) is None:
            os.open(os.devnull, os.O_RDWR if name == "stderr" else os.O_RDONLY)  # becomes the lowest free number
            setattr(sys, name, open(number, "w" if number else "r"))  # noqa: SIM115


if __name__ == "__main__":
    main()
