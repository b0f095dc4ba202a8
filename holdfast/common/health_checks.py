"""Names the checks that a broker offers through the standard gRPC health service."""

#: This check passes if no thread is stuck. It also passes without a leader, because a failed check restarts
#: the broker, and a restart cannot bring back a majority.
LIVENESS = "liveness"
#: This check passes if the broker votes, has caught up and reaches the other voters. While it passes, it is
#: safe to stop another broker.
READINESS = "readiness"
#: The ``problem`` in a broker's health begins with these words if its call has timed out.
TIMED_OUT = "no answer within"
