"""Raft as a state machine without I/O: no clock, no threads, no files, no logging, no global randomness.

The core is deterministic: the same calls produce the same outputs. Time (`now`, in monotonic seconds) and randomness (a
seeded `random.Random`) are passed in. Nothing here is thread-safe, so the server holds its monitor during every call.

| file | contents | source |
| --- | --- | --- |
| messages.py | the RPCs, with the paper's field names | Figure 2 |
| entries.py, log.py, log_base.py | entries as slices of bytes; the log as the rules see it | §5.3, §7 |
| state.py, server_state.py | the "State" box | Figure 2 |
| configuration.py, quorum.py | members; majorities, also of joint configurations | §6 |
| progress.py | a leader's view of one follower | §5.3 |
| roles.py, timing.py | role transitions; deadlines | §5.1, §5.2, dissertation §6.2 |
| delays.py, extension.py | timeouts that grow with observed delays | §5.6 |
| request_vote.py | elections, pre-vote, the first election of a cluster | §5.2, §5.4.1, dissertation §9.6 |
| append_entries.py, commit.py | replication; the commit rule | §5.3, §5.4.2 |
| heartbeats.py, rounds.py | what every message of a leader proves | §5.2, dissertation §6.2 |
| install_snapshot.py | a follower that needs compacted entries | §7 |
| membership.py, removal.py | membership changes | §6, dissertation §4 |
| timeout_now.py, priority.py | leadership transfer, and when it is due | dissertation §3.10 |
| primary.py | followers stay behind PostgreSQL's primary | |
| reads.py, leases.py | reads without the log; the leader's lease | dissertation §6.4 |
| read_leases.py | reads without a message, on every host | Moraru, Andersen and Kaminsky |
| clocks.py, log_time.py, no_op.py | the time that entries carry | |
| recovery.py | a disk that lost acknowledged data | |
| raft.py | class Raft, with one short method per input, and Ready, its output | |
"""
