"""Generated functions must do as commands what they do in atomic() on Django's own backend.

programs.py generates rounds of calls, and boxoffice/commands.py interprets their steps. player.py plays the rounds in
a process of either side, and run.py compares the results, rows and hooks. raftlog's side replicates either the
whole database or a second alias beside `default`. The stock side always has one database.
"""
