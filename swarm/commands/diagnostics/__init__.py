"""Commands that examine a cluster: `doctor`, `drill`, `what-if`, `events` and `audit`."""
