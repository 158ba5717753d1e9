"""A project whose commands take, return and raise random texts under random names."""
