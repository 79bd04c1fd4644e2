"""Every subsystem of a node as an isolated actor, one package each."""

from swarm.moved import install_module_aliases

install_module_aliases()
