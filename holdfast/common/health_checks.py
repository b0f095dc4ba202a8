"""Names the checks that a broker offers through the standard gRPC health service."""

#: No thread is stuck. The check passes without a leader, because a restart brings no majority back.
LIVENESS = "liveness"
#: The broker votes, has caught up and has found the other voters, so that another broker may be stopped.
READINESS = "readiness"
