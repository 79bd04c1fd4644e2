"""Holds each manager's replica of the cluster state: applies committed entries and serves reads and watches."""
