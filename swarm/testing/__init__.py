"""The public test kit: runs a whole cluster in one process, in virtual time, with faults determined by a seed."""
