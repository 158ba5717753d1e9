"""The state machine, which applies each committed entry exactly once (paper, Figure 1). Start with state_machine.py.

"Applied once" and "Entries that fail" in docs/internals/commands.md explain duplicates and failures.
"""
