"""Makes the state of a broker process differ, and checks that the states of healthy brokers agree."""

from holdfast import GroupDefinition, connect_sync
from holdfast.common.feature_levels import STATE_HASHES
from holdfast.storage import state_hash, topics
from holdfast.storage.identity import open_existing
from tests.support.waiting import eventually_sync

#: With these settings, a busy machine causes no election.
PATIENT = {"HOLDFAST_RAFT_ELECTION_TIMEOUT_MIN_MS": "1000", "HOLDFAST_RAFT_ELECTION_TIMEOUT_MAX_MS": "2000"}


def skip_topic_id(broker):
    """Restart a broker so that it gives the next topic another id than its peers do."""
    broker.stop()
    with open_existing(broker.data_dir) as (store, _, _):
        topics.take_id(store.writer())
        store.commit()
    broker.start()


def wait_for_hashes(bus):
    """Wait until all brokers serve, and have applied the feature level that compares their states."""
    eventually_sync(bus.status, lambda it: it.level >= STATE_HASHES.level)
    serving = {"leader", "follower", "standby"}
    eventually_sync(bus.cluster_health, lambda it: {each.role for each in it.brokers} <= serving)
    bus.replica_digests()


def store_maps(brokers, name):
    """Write rows of many kinds. The named replay and the audit records hold maps of offsets."""
    with connect_sync([each.endpoint for each in brokers], timeout=60) as bus:
        wait_for_hashes(bus)
        names = [f"{name}-{letter}" for letter in "abc"]
        for topic in names:
            bus.create_topic(topic, partitions=12, idempotency_ttl="1h")
            bus.publish_many(topic, [b"v"] * 60, [b"%d" % n for n in range(60)])
            bus.publish(topic, b"once", key="ada", idempotency_key="once")
        offsets = dict.fromkeys(range(12), 0)
        bus.create_group(name, GroupDefinition(topics=names, ordering="none"))
        bus.settle([each.token for each in bus.receive(name, 200, wait=30)][::2])
        bus.start_replay(name, name, topics=names[0], start=offsets)
        bus.pause_replay(name)
        bus.seek_group(name, names[1], to=offsets)
        bus.change_topic(names[0], retention="3d")
        bus.publish_later(names[0], b"later", delay="1h")
        assert bus.erase(names, ["ada"]).records == len(names)
        assert bus.changes(name)
        bus.replica_digests()  # Every broker has then finished the erase.


def stop_and_compare(brokers):
    """Stop the brokers, and check that their stored hashes are equal, and that none has raised an alarm."""
    # A leader's job may write between two stops. The next attempt lets the other brokers catch up.
    hashes = eventually_sync(lambda: _stored_hashes(brokers), lambda it: len(it) == 1)
    assert hashes != {state_hash.EMPTY}


def _stored_hashes(brokers):
    for broker in brokers:
        broker.start()
    with connect_sync([each.endpoint for each in brokers], connect_timeout=60, timeout=60) as bus:
        wait_for_hashes(bus)
    assert [broker.stop() for broker in brokers] == [0] * len(brokers)
    hashes = set()
    for broker in brokers:
        assert "differ" not in broker.log_path.read_text()
        with open_existing(broker.data_dir) as (store, _, _), store.read() as reader:
            hashes.add(state_hash.read(reader))
    return hashes
