"""The version of raftlog.

The build parses this file with whichever Python the user has, before pip compares that with `requires-python`. It must
therefore have no syntax of a recent Python, such as a lazy import.
"""

__version__ = "0.4.0"
