"""Raft as a state machine without I/O: no clock, no threads, no files, no logging, no global randomness.

The same calls give the same outputs. Time (`now`, monotonic seconds) and randomness (a seeded `random.Random`) are
arguments. Nothing here is thread-safe: the runtime holds its monitor during every call.

| file | what it holds | where it comes from |
| --- | --- | --- |
| messages.py | the RPCs, with the paper's field names | Figure 2 |
| entries.py, log.py, log_base.py | entries as slices of bytes; the log as the rules see it | §5.3, §7 |
| state.py, server_state.py | the "State" box | Figure 2 |
| configuration.py, quorum.py | members; majorities, also of joint configurations | §6 |
| progress.py | a leader's view of one follower | §5.3 |
| roles.py, timing.py | conversions of role; deadlines | §5.1, §5.2, dissertation §6.2 |
| request_vote.py | elections, pre-vote, the first election of a cluster | §5.2, §5.4.1, dissertation §9.6 |
| append_entries.py, commit.py | replication; the commit rule | §5.3, §5.4.2 |
| heartbeats.py, rounds.py | what every message of a leader proves | §5.2, dissertation §6.2 |
| install_snapshot.py | a follower that needs entries which are gone | §7 |
| membership.py, removal.py | changes of the members | §6, dissertation §4 |
| timeout_now.py, priority.py | leadership transfer, and when it is due | dissertation §3.10 |
| reads.py, leases.py | reads without the log | dissertation §6.4 |
| clocks.py, log_time.py | the time that entries carry | |
| recovery.py | a disk that lost what it had promised | |
| raft.py | class Raft: one short method for each input, and Ready, its one answer | |
"""
