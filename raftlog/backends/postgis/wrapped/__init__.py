"""The ENGINE that raftlog.settings gives to an application with a backend of its own."""
