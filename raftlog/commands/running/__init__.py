"""The leader's side of a command: group.py runs each call with runner.py, and passes its hooks to hooks.py."""
