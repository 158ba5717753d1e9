"""`raft playground`: a copy of the project on several nodes of this machine, which never touches the real cluster."""
