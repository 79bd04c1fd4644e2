"""Runs tasks as plain processes or as containers.

Third parties register executors under the entry-point group `swarm.executors`.
"""

from swarm.moved import install_module_aliases

install_module_aliases()
