"""Django signals of the queue.

`task_finished`: sender QueuedTask; `task` (QueuedTask: SUCCESSFUL or FAILED). It is sent when a task ends, inside the
    database transaction that finishes the task. For a transactional task that is its own transaction, on the worker's
    host. For all others it is the entry, on every node. There `raftlog.is_applying()` is True. A receiver may only
    write to the database, the same on every node.
"""

from django.dispatch import Signal

task_finished = Signal()
