"""`swarm`: a cluster orchestrator built as actors in Trio nurseries. See docs/design/ for the architecture."""

from swarm.moved import install_import_hooks

__version__ = "0.4.0"

install_import_hooks()
