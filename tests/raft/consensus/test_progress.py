"""A leader's view of one follower: when it probes, pipelines, or takes messages for lost."""

import pytest

from raftlog.raft.consensus.progress import Progress, ProgressState

RETRY = 0.5


def replicating(match_index: int = 10) -> Progress:
    progress = Progress(match_index + 1, now=0.0)
    progress.on_success(match_index=match_index, now=0.0, retry_interval=RETRY)
    assert progress.state is ProgressState.REPLICATE
    return progress


def test_a_probe_sends_one_message_at_a_time():
    progress = Progress(11, now=0.0)
    assert progress.has_room(max_messages=8, max_bytes=1000)
    progress.on_sent_entries(last_index=12, size=50, round_=1, now=0.0, retry_interval=RETRY)
    assert not progress.has_room(max_messages=8, max_bytes=1000)
    assert progress.next_index == 11


def test_a_pipeline_runs_ahead_within_its_window_of_messages_and_bytes():
    progress = replicating()
    for last_index in (12, 14, 16):
        assert progress.has_room(max_messages=3, max_bytes=1000)
        progress.on_sent_entries(last_index=last_index, size=100, round_=1, now=0.0, retry_interval=RETRY)
    assert progress.next_index == 17
    assert not progress.has_room(max_messages=3, max_bytes=1000)
    assert not progress.has_room(max_messages=8, max_bytes=300)
    progress.on_success(match_index=14, now=0.0, retry_interval=RETRY)
    assert progress.has_room(max_messages=3, max_bytes=1000)
    assert (progress.inflight_bytes, progress.match_index, progress.next_index) == (100, 14, 17)


def test_a_refused_probe_moves_back_to_the_hint_and_at_least_by_one():
    progress = Progress(11, now=0.0)
    assert progress.on_refused(prev_log_index=10, next_index=4)
    assert progress.next_index == 4
    assert progress.on_refused(prev_log_index=3, next_index=9)
    assert progress.next_index == 3


def test_stale_refusals_are_ignored():
    progress = Progress(11, now=0.0)
    assert not progress.on_refused(prev_log_index=7, next_index=2)  # another probe than the one that is out
    assert progress.next_index == 11
    progress = replicating(10)
    assert not progress.on_refused(prev_log_index=10, next_index=2)  # that much is known to agree
    assert progress.state is ProgressState.REPLICATE


def test_a_refused_pipeline_goes_back_to_probing_but_never_below_match_index():
    progress = replicating(10)
    progress.on_sent_entries(last_index=12, size=100, round_=1, now=0.0, retry_interval=RETRY)
    assert progress.on_refused(prev_log_index=12, next_index=2)
    assert (progress.state, progress.next_index, progress.inflight_bytes) == (ProgressState.PROBE, 11, 0)


def test_match_index_never_goes_back():
    progress = replicating(10)
    assert not progress.on_success(match_index=4, now=0.0, retry_interval=RETRY)
    assert progress.match_index == 10


def test_each_loss_without_progress_doubles_the_wait():
    progress = replicating(10)
    waits = []
    for _ in range(4):
        progress.on_sent_entries(last_index=12, size=100, round_=1, now=0.0, retry_interval=RETRY)
        waits.append(progress.retry_at)
        progress.on_retry_deadline()
    assert waits == [0.5, 1.0, 2.0, 4.0]
    progress.on_success(match_index=12, now=0.0, retry_interval=RETRY)
    progress.on_sent_entries(last_index=13, size=100, round_=1, now=0.0, retry_interval=RETRY)
    assert progress.retry_at == 0.5


def test_a_later_heartbeat_shows_that_entries_were_lost():
    progress = replicating(10)
    progress.on_sent_entries(last_index=12, size=100, round_=5, now=0.0, retry_interval=RETRY)
    assert not progress.lost_what_was_in_flight(
        round_=5, last_log_index=10, max_bytes=1000, now=0.1, retry_interval=RETRY
    )  # the same round may overtake the entries
    assert not progress.lost_what_was_in_flight(
        round_=6, last_log_index=12, max_bytes=1000, now=0.1, retry_interval=RETRY
    )  # it has them, they are not durable yet
    assert progress.lost_what_was_in_flight(round_=6, last_log_index=10, max_bytes=1000, now=0.1, retry_interval=RETRY)
    assert not progress.lost_what_was_in_flight(
        round_=6, last_log_index=10, max_bytes=99, now=0.1, retry_interval=RETRY
    )  # heartbeats overtake what is sent in chunks


def test_a_log_that_reaches_so_far_may_hold_anothers_entries():
    progress = replicating(10)
    progress.on_sent_entries(last_index=12, size=100, round_=5, now=0.0, retry_interval=RETRY)
    assert progress.lost_what_was_in_flight(round_=9, last_log_index=12, max_bytes=1000, now=0.5, retry_interval=RETRY)
    probing = Progress(11, now=0.0)
    probing.on_sent_entries(last_index=12, size=100, round_=5, now=0.0, retry_interval=RETRY)
    assert not probing.lost_what_was_in_flight(
        round_=6, last_log_index=12, max_bytes=1000, now=0.1, retry_interval=RETRY
    )
    assert probing.lost_what_was_in_flight(round_=7, last_log_index=12, max_bytes=1000, now=0.1, retry_interval=RETRY)


def test_a_probe_keeps_its_next_index_over_a_new_connection():
    """Otherwise the leader would send a long log from its beginning after each reconnect."""
    probing = Progress(500, now=0.0)
    probing.on_sent_entries(last_index=510, size=100, round_=1, now=0.0, retry_interval=RETRY)
    probing.on_connection_reset()
    assert (probing.next_index, probing.has_room(max_messages=8, max_bytes=1000)) == (500, True)
    pipeline = replicating(10)
    pipeline.on_sent_entries(last_index=12, size=100, round_=1, now=0.0, retry_interval=RETRY)
    pipeline.on_connection_reset()
    assert (pipeline.state, pipeline.next_index) == (ProgressState.PROBE, 11)


def test_one_message_at_a_time_is_timed_and_the_newest_counts_an_eighth():
    progress = Progress(1, now=0.0)
    progress.on_sent(round_=1, now=10.0)
    progress.on_sent(round_=1, now=10.1)  # a second message of round 1: both answers look the same
    progress.on_sent(round_=2, now=10.2)  # the way to the follower is longer than a round
    progress.time_answer(round_=0, now=10.3)  # an answer of an earlier round
    assert progress.round_trip is None
    progress.time_answer(round_=1, now=10.4)
    assert progress.round_trip == pytest.approx(0.4)
    progress.time_answer(round_=2, now=10.6)  # round 2 was not timed
    assert progress.round_trip == pytest.approx(0.4)
    progress.on_sent(round_=3, now=11.0)
    progress.time_answer(round_=4, now=11.8)  # a follower may answer several rounds at once, with the newest number
    assert progress.round_trip == pytest.approx(0.4 + (0.8 - 0.4) / 8)


def test_a_message_that_was_lost_with_its_connection_is_not_timed():
    progress = Progress(1, now=0.0)
    progress.on_sent(round_=1, now=10.0)
    progress.on_connection_reset()
    progress.on_sent(round_=2, now=20.0)
    progress.time_answer(round_=2, now=20.5)
    assert progress.round_trip == pytest.approx(0.5)
