"""Implements the service and task commands, and converts their flags into a service spec."""
