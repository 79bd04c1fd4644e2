"""Access to the host: processes, cgroups, user accounts, memory and CPUs."""
