"""A group can return while sweeps still delete the rows of its earlier life."""

from holdfast.storage import groups
from holdfast.storage.memory_store import MemoryStore


def test_the_offsets_of_a_deleted_dead_letter_topic_go_after_its_name_was_used_again():
    w = MemoryStore().writer()
    for partition in range(3):
        groups.commit_offset(w, "_dead/dead", 1, partition, 5)
    groups.forget(w, "_dead/dead")
    groups.commit_offset(w, "_dead/dead", 2, 0, 7)
    assert groups.delete_topic(w, 1, limit=10)
    assert list(groups.offsets(w, "_dead/dead")) == [groups.CommittedOffset(2, 0, 7)]
