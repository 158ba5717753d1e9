"""ENGINE = "raftlog.backends.sqlite3": SQLite with replicated transactions.

To follow a transaction, read these in order:

    interceptor.py                      decides how each statement is handled
    transaction/lifecycle.py            takes the transaction's locks, and commits it through the log
    transaction/sqlite_transaction.py   begins SQLite's own transaction, and turns its changes into a write set
    execution/writer.py                 runs the statements that write, while capture/ records their rows
    apply/                              certifies the committed entry and writes its rows, on every host

By default, a transaction holds the cluster's write lock while it writes. optimistic/ has what it needs to run without.
"""
