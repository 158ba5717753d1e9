"""A snapshot is pulled at a limited rate, and received bytes survive a restart."""

from raftlog.snapshots.incoming import NOTHING, About, Incoming
from raftlog.utils.rate_limit import RateLimit
from tests.flushes import STEP, record_flushes, sizes_of


def test_the_rate_limit_delays_bytes_and_saves_up_no_idle_time():
    limit = RateLimit(bytes_per_second=1000, now=0.0)
    assert limit.delay(size=125, now=0.0) == 0.125
    assert limit.delay(size=375, now=0.0) == 0.5
    assert limit.delay(size=500, now=0.5) == 0.5
    assert limit.delay(size=50, now=64.0) == 0.0
    assert 0.9 < limit.delay(size=1000, now=64.0) <= 1.0


def test_a_file_continues_for_the_same_snapshot_and_starts_over_for_another(tmp_path):
    incoming = Incoming(tmp_path / "incoming")
    incoming.load()
    assert incoming.about == NOTHING
    about = About(snapshot="7-abc", index=7, bytes=100)
    incoming.begin(about)
    incoming.append(b"x" * 40)
    again = Incoming(tmp_path / "incoming")
    again.load()
    again.begin(about)
    assert again.received == 40
    again.begin(About(snapshot="8-abc", index=8, bytes=100))
    assert again.received == 0


def test_a_file_is_flushed_while_it_arrives(tmp_path, monkeypatch):
    flushes = record_flushes(monkeypatch)
    incoming = Incoming(tmp_path)
    incoming.begin(About(snapshot="7-abc", index=7, bytes=3 * STEP))
    for _ in range(5):
        incoming.append(bytes(STEP // 2))
    assert sizes_of(tmp_path / "part", flushes) == {STEP, 2 * STEP}
