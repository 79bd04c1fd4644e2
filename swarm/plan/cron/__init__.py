"""The runs of jobs: how far one is, when the next is due, and what is remembered of the last ones."""
