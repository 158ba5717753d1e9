"""The state machine: committed entries become rows, exactly once (paper, Figure 1). Begin with apply.py."""
