"""Declares the commands and their options, with related commands in one module. `swarm.cli` lists them and loads the
one invoked.

The modules here define only the command-line interface. The implementations are in `swarm.commands` and are imported
when a command runs.
"""
