"""Reports a service's progress toward its desired state."""
