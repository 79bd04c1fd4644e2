"""Implements each subsystem of a node as an isolated actor, with one package per subsystem."""
