"""Clients and brokers of all releases agree on the words of an orderly stop."""

from holdfast.common.leader_change import is_leader_change, stopping_error
from holdfast.errors import UnavailableError


def test_a_stopping_broker_sends_the_words_that_clients_of_release_1_4_look_for():
    error = stopping_error()
    assert type(error) is UnavailableError
    assert "the broker is stopping" in error.message


def test_a_client_tells_the_stop_of_a_released_broker_from_a_broken_connection():
    assert is_leader_change(UnavailableError("the broker is stopping; use another one"))
    assert not is_leader_change(UnavailableError("Connection reset by peer"))
