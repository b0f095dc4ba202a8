"""Names the checks that a broker offers through the standard gRPC health service."""

#: No thread is stuck. The check passes without a leader, because a restart brings no majority back.
LIVENESS = "liveness"
#: The broker votes and has caught up, so that another broker may be stopped.
READINESS = "readiness"
