"""The state machine, which applies each committed entry exactly once (paper, Figure 1). Start with state_machine.py."""
