"""Docker's API for people on their own machines, with the rights that they have."""
