"""The simulator: virtual time and a simulated version of every port of a node, with faults determined by a seed."""
