"""Keeps a busy machine out of the tests that demand a clean `doctor`.

Real brokers rightly report the machine's slow disk and its lack of processors. The rows in
``tests/monitoring/findings`` cause those findings on purpose.
"""

from holdfast.cluster.raft.disk_meter import DiskMeter

#: Other programs can cause these findings at any time.
OF_THE_MACHINE = {"long_commits", "processor_wait", "slow_commits", "slow_follower", "slow_leader"}
#: With this method, a test times a write that is meant to be slow.
timed_write = DiskMeter.write


def steady_machine(monkeypatch, starved_s=lambda: 0.0):
    """Let the brokers that start in this process see a quick disk, and only this wait for a processor."""

    def quick_write(_, work):
        work()
        return 0.001

    monkeypatch.setattr(DiskMeter, "write", quick_write)
    monkeypatch.setattr("holdfast.rpc.process.broker.starved_seconds", lambda _: starved_s())
