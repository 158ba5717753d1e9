"""Real Django applications on three hosts, compared with the same hosts sharing one stock database.

    python -m tests.applications [bugsink,ara] [--rounds N] [--directory DIRECTORY] [--json]

Each application is installed from PyPI, unmodified, into a virtual environment of its own. Every host runs gunicorn
and the application's background worker. Four clients use the site at once, and send each request to the next host.
There are three runs: on the stock backend, on raftlog, and on raftlog while the leader's node is killed and restarted.
"""
