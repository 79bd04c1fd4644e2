"""Implements each subsystem of a node as an isolated actor, with one package per subsystem."""

from swarm.moved import install_module_aliases

install_module_aliases()
