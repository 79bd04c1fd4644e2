"""The scripts that read and write the traces of an upgrade on a server. `plan/servers/upgrade.py` explains them."""

from __future__ import annotations

from swarm.commands.servers import program_steps
from swarm.commands.servers.session import Step
from swarm.commands.servers.unlocking import add_unlocking
from swarm.ports.storage.paths import (
    FINALIZING_FILE,
    HELD_VERSION_FILE,
    PROGRESS_FILE,
    ROOT_STATE_DIR,
    UNDONE_FILE,
    UPGRADE_BACKUP_PATH,
)

HOLD_PATH = str(ROOT_STATE_DIR / HELD_VERSION_FILE)
MARK_PATH = str(ROOT_STATE_DIR / FINALIZING_FILE)
UNDONE_PATH = str(ROOT_STATE_DIR / UNDONE_FILE)
PROGRESS_PATH = str(ROOT_STATE_DIR / PROGRESS_FILE)
BACKUP_PATH = UPGRADE_BACKUP_PATH

READ_TRACES = Step(
    "looking for an earlier upgrade",
    '[ ! -e "$1" ] || echo "hold=$(head -c 100 "$1" | tr "\\n" " ")"; [ ! -e "$2" ] || echo marked=;'
    ' [ ! -e "$3" ] || echo "undone=$(head -n 1 "$3")"; [ ! -e "$4" ] || echo "progress=$(head -n 1 "$4")"',
)
"""Arguments: the paths of the hold, of the finalizing mark, of the record of an undo, and of the progress mark."""


_WRITE = 'set -e; new=$1.new; echo "$2" >"$new"; sync "$new"; mv -f "$new" "$1"; sync "${1%/*}"'
_REMOVE = 'set -e; rm -f "$1"; sync "${1%/*}"'
WRITE_HOLD = Step("holding the protocol version", _WRITE)
WRITE_MARK = Step("recording that the upgrade is final", _WRITE)
WRITE_UNDONE = Step("noting the program to return to", _WRITE)
WRITE_PROGRESS = Step("noting the progress", _WRITE)
REMOVE_HOLD = Step("removing the hold", _REMOVE)
REMOVE_MARK = Step("cleaning up", _REMOVE)

BACK_UP = Step(
    "backing up the cluster",
    """set -e
mkdir -p "${1%/*}"; chmod 700 "${1%/*}"
key=$(cat)
if [ -z "$key" ]; then
    timeout 660 swarm backup "$1" --force
else
    printf '%s\\n' "$key" | timeout 660 swarm backup "$1" --force --passphrase -
fi
""",
    "nothing was restarted; check the server's disk space, and run the command again",
    timeout_s=700.0,
)
"""Argument: the path. Input: the unlock key, if any. It encrypts the backup, which would otherwise defeat autolock."""

ACTIVATE = add_unlocking(program_steps.ACTIVATE)
REVERT = add_unlocking(program_steps.REVERT)
RESTART = add_unlocking(program_steps.RESTART)
