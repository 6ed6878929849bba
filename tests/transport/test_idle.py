"""Which idle connection a call takes after another has failed. Letters stand for connections."""

import pytest

from shampoo_queue.transport.idle import IdleConnections


@pytest.fixture
def idle() -> IdleConnections:
    idle = IdleConnections()
    for connection in "abc":
        idle.add(connection)
    return idle


def take_all(idle: IdleConnections) -> str:
    return "".join(iter(idle.take, None))


def test_most_recently_used_is_taken_first(idle: IdleConnections) -> None:
    assert not idle.needs_trial()
    assert take_all(idle) == "cba"


def test_failure_with_nothing_idle_needs_no_trial() -> None:
    idle = IdleConnections()
    idle.mark_stale()
    assert not idle.needs_trial()


def test_each_new_connection_replaces_one_stale_one(idle: IdleConnections) -> None:
    idle.mark_stale()
    for new, old in zip("xyz", "abc", strict=True):
        assert idle.needs_trial()
        idle.add(new)
        assert idle.end_trial(worked=True) == old
        assert not idle.needs_trial()
        assert take_all(idle) == new
    assert not idle.needs_trial()
    assert idle.end_trial(worked=True) is None


def test_stale_ones_are_used_again_if_a_new_one_fails(idle: IdleConnections) -> None:
    idle.mark_stale()
    idle.add("x")
    assert idle.end_trial(worked=False) is None
    assert take_all(idle) == "xcba"


def test_failed_trial_is_remembered_until_a_connection_works(idle: IdleConnections) -> None:
    idle.mark_stale()
    remembered = [idle.trial_failed]
    idle.end_trial(worked=False)
    idle.mark_stale()
    remembered.append(idle.trial_failed)
    idle.add("x")
    remembered.append(idle.trial_failed)
    assert remembered == [False, True, False]


def test_stale_ones_are_counted_and_can_be_removed(idle: IdleConnections) -> None:
    idle.mark_stale()
    idle.add("x")
    assert (len(idle), idle.list_oldest_first()) == (4, list("abcx"))
    assert [idle.remove(connection) for connection in "axx"] == [True, True, False]
    assert idle.list_oldest_first() == list("bc")
