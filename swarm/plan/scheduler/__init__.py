"""The scheduler: chooses a node for each pending task, or says why none fits."""
