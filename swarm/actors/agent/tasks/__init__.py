"""Runs the tasks of one node and provides the resources that they need.

To start a task, `tasks` persists its assignment and starts a supervisor for it. `supervisor` decides on each step in
turn. `operations` performs each step through the executor, once the task has its files (`fetched_secrets`) and its
networks (`network_keepers`). `logs` serves task output, and `leftovers` removes resources that belong to no task.
"""
