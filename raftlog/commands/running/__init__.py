"""The leader's side of a command: group.py runs each call with runner.py, and passes its hooks to hooks.py.

"The normal path" and "Commands run once" in docs/internals/commands.md explain how a call takes effect once.
"""
