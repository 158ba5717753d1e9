"""An interactive page that shows how Raft works, using real nodes whose messages can be delayed."""
