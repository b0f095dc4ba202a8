"""Changes the feature level of a TestBus, so that a test can have the filters of an earlier release."""

from __future__ import annotations

from holdfast.cluster.configuration import Configuration
from holdfast.storage.configuration import StoredConfiguration, write_applied


def set_level(test, level):
    broker, old = test._broker, test._broker.configuration
    broker.configuration = Configuration(old.members, level, history=old.history)
    write_applied(broker.store.writer(), StoredConfiguration(broker.index, broker.configuration.encode()))
    broker.store.commit()
    broker._machine.reset()
