"""The failures of the table in docs/operations: each is provoked here on three real nodes, under the same words."""
