"""The concurrent differential test: the clients of three hosts must behave like the clients of one database.

A seed gives a program, which is a fixed interleaving of the steps of two or three clients. It runs on raftlog, with
each client on another host, and on one stock database. Results, errors, waits, final rows and keys must be the same.

client.py, play.py and run.py work with sqlite/, whose hosts are in one process. postgresql/ has real nodes.
"""
