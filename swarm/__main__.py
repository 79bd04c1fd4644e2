"""Entry point of the `swarm` command, and of `python -m swarm`."""

from __future__ import annotations

import os
import sys

from swarm.commands.local.hide_secrets import hide_secrets


def main() -> None:
    """Hide secrets from the process list, then run the command."""
    hide_secrets()
    _open_closed_streams()
    # Imported late, because the secrets would be visible in the process list while the parser loads.
    from swarm.cli import main as run

    run()


def _open_closed_streams() -> None:
    """Reopen standard streams that the caller closed, as in `swarm svc ls >&-`. Writing to a closed stdout still fails."""
    for number, name in enumerate(("stdin", "stdout", "stderr")):
        if getattr(sys, name) is None:
            os.open(os.devnull, os.O_RDWR if name == "stderr" else os.O_RDONLY)  # takes the lowest free descriptor
            setattr(sys, name, open(number, "w" if number else "r"))  # noqa: SIM115


if __name__ == "__main__":
    main()
