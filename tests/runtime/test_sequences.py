"""The leader's sequences."""

from raftlog.consensus.entries import COMMAND, TRANSACTION
from raftlog.runtime.ports import Draw, Move, Position, Reserved, SpanStatus
from raftlog.runtime.ranges import Ranges
from tests.runtime.cluster import Cluster


def test_all_nodes_draw_consecutive_keys_above_the_counter_until_it_is_set_back_or_the_leader_changes():
    with Cluster(3) as cluster:
        leader = cluster.leader()
        term = cluster.raft(leader).current_term

        def draw(node_id, count=1, counter=0, epoch=0, table="thing"):
            return cluster.servers[node_id].draw_keys(Draw(table, count, counter, epoch), 20.0)

        assert [draw(node_id, 2)[:2] for node_id in cluster.ids] == [(1, term), (3, term), (5, term)]
        assert draw("a", table="other").first == 1
        assert draw("b", counter=100).first == 101
        assert draw("c", epoch=9).first == 1
        assert draw("a", counter=100).first == 2  # its counter is from before the reset
        other = cluster.followers()[0]
        cluster.isolate(leader)
        keys = draw(other, counter=1, epoch=9)
        assert keys.first == 2
        assert keys.term > term
        cluster.wait(lambda: leader not in cluster.leaders(), "the old leader steps down")
        assert cluster.servers[leader].draw_keys(Draw("thing", 1, 0, 0), 0.05) is None


def reserved(leader, start=0, mark=100, *, entry=1, epoch=0):
    return Reserved("id", epoch, leader, Position(start, True), Position(mark, True), 1, 10**9, entry, 0)


def test_a_leader_that_is_cut_off_hands_out_no_values_of_its_range():
    with Cluster(3) as cluster:
        leader = cluster.leader()

        def draw(node_id, offer=None, timeout=20.0):
            keys = cluster.servers[node_id].draw_keys(Draw("s", 1, 0, 0, Move(offer)), timeout)
            return keys and keys.span

        offer = reserved(draw(leader).leader)
        assert [draw(node_id, offer).position.last for node_id in cluster.ids] == [0, 1, 2]
        other = cluster.followers()[0]
        cluster.isolate(leader)
        assert draw(leader, timeout=0.2) is None
        assert draw(other, offer).status is SpanStatus.RESERVE  # the old leader has used some of these


def test_a_move_that_is_sent_again_is_refused():
    ranges = Ranges("a")
    span = ranges.move("s", 2, Move(reserved("a")))
    give_back = Move(None, span.version, Position(1, True))
    assert ranges.move("s", 0, give_back).status is SpanStatus.DONE
    assert ranges.move("s", 1, Move()).position.last == 1
    assert ranges.move("s", 0, give_back).status is SpanStatus.REFUSED


def test_a_sequence_is_looked_up_again_after_a_command_and_a_late_result_is_ignored():
    ranges = Ranges("a")
    ranges.move("s", 1, Move(reserved("a")))
    ranges.appended([bytes([TRANSACTION])], 2)
    assert ranges.move("s", 1, Move()).status is SpanStatus.DONE
    ranges.appended([bytes([COMMAND])], 3)
    assert ranges.move("s", 1, Move()).status is SpanStatus.RESERVE
    assert ranges.move("s", 1, Move(reserved("a", 101, 200, entry=4, epoch=1))).position.last == 101
    assert ranges.move("s", 1, Move(reserved("a"))).position.last == 102
