"""Decides what is wrong with each object in the store. Pure.

A condition is one function, declared with `rules.condition` in the module of its subject. `catalog.assess_object`
evaluates all conditions of an object. `swarm doctor`, `swarm svc why`, the metrics and the live views only display its
result, and the alerts only add timers to it.
"""
