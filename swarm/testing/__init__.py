"""The public test kit: a whole cluster in one process, in virtual time, with faults that a seed determines."""

from swarm.moved import install_module_aliases

install_module_aliases()
