"""Names the checks that a broker offers through the standard gRPC health service."""

#: This check passes if no thread is stuck. It needs no leader, because a restart restores no majority.
LIVENESS = "liveness"
#: This check passes if the broker votes, has caught up and reaches the other voters. Then another may stop.
READINESS = "readiness"
