"""Checkers that judge what the clients of a simulation or a torture run have seen."""
