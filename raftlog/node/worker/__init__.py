"""The leader's command worker, which runs the project's commands (rule: commands run once).

dispatcher.py is the node's thread that hands out batches of calls. Under `raft run` the worker is a child process
(process.py, child.py), which fork_server.py creates. Without `raft run` it is that thread itself (in_process.py).
"""
