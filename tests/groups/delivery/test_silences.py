"""The leader's memory of silent members is bounded in time and in size."""

from holdfast.cluster.delivery.membership.silences import Silences


def test_a_member_is_awaited_for_a_minute_and_named_for_ten():
    silences = Silences()
    silences.note_stream("g", "1", "ada", 0)
    assert [silences.awaited_for("g", now) for now in (0, 59, 61)] == [60, 1, 0]
    assert [silences.names("g", now) for now in (599, 600)] == [{"ada"}, set()]
    silences.note_stream("other", "2", "bob", 600)
    assert silences.groups == {"other"}


def test_the_oldest_silences_make_room_for_new_ones(monkeypatch):
    monkeypatch.setattr("holdfast.cluster.delivery.membership.silences._MOST", 2)
    silences = Silences()
    for now, member in enumerate("abac"):
        silences.note_stream("g", member, member, now)
    assert silences.names("g", 4) == {"a", "c"}
