"""The leader logs how many members it has expelled."""

from holdfast.cluster.delivery.events import MembersExpelled
from holdfast.rpc.telemetry.member_log import MemberLog


def test_the_members_of_many_groups_take_one_line_and_later_ones_are_not_forgotten(caplog):
    log = MemberLog()
    log.look(0.0)
    for number in range(7):
        log.hear(MembersExpelled(f"g{number}", number + 1))
    log.look(1.0)
    log.hear(MembersExpelled("g0", 1))
    log.look(2.0)
    (first,) = caplog.messages
    assert first.startswith("expelled 28 members that did not reconnect in time (7 of g6, 6 of g5,")
    assert "3 of g2, …)" in first
    log.look(11.0)
    assert caplog.messages[1].startswith("expelled 1 member that did not reconnect in time (1 of g0);")
