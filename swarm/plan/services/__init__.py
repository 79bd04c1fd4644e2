"""Orchestrates services: decides which tasks each one needs, and handles restarts, updates and rollbacks.

Terms used throughout this package:

- A **service** declares the desired tasks. Its **revision** number increases with each change of its spec. A task
  records the revision it was created for, and is *clean* if that revision's task spec matches the current one.
- A **slot** holds one task of a service at a time. Terminated tasks remain in it as its history. A slot is identified
  by its number, or by its **node** if the service runs one task on every node (`SlotId`).
- A slot is *serving* while it has live tasks, or if its last task terminated and may not be restarted. Otherwise it is
  *vacant*.
- **Work** is the reconciliation of a service as a whole. For a large service it spans several planner calls.

`orchestrator.py` turns events into work on slots and services for three planners: `replicated.py`, `global_services.py`
and `jobs.py`. They read a service through `context.py`, and its tasks through `slots.py`. `repair.py`, `moves.py` and
`restart.py` keep a slot running, `update.py` decides which slots an update replaces next, and `rollout.py` combines
repairs and updates into one plan. Jobs have their own rules, in `jobs.py`.
"""
