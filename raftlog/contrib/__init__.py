"""The optional parts, which the core never imports. raftlog/parts.py says when each one is loaded."""
