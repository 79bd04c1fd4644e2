"""Defines the advice for a cluster without a leader. Errors, `swarm status`, `swarm up`, doctor and the alert share it."""

NO_LEADER_ADVICE = (
    "bring the missing managers back, which loses nothing; `swarm status` on a manager lists them. Only if they are "
    "gone for good, run `swarm stop` and then `swarm up --force-new-cluster --detach` on one surviving manager (with "
    "autolock, first save the key that `swarm unlock-key` prints there). That drops the changes that only the missing "
    "managers had, and if they still run or start again, there can be two clusters"
)
