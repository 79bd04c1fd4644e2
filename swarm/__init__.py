"""`swarm`: a cluster orchestrator built as actors in Trio nurseries. See docs/design/ for the architecture."""

import sys

# The command loads this package before `main` can catch Ctrl-C. Other programs keep their tracebacks.
if sys.argv and sys.argv[0].rpartition("/")[2] == "swarm":
    sys.excepthook = lambda kind, *details: None if kind is KeyboardInterrupt else sys.__excepthook__(kind, *details)

from swarm.moved import install_import_hooks

__version__ = "0.4.0"

install_import_hooks()
