"""Views that name no alias, beside `default` and on one stock database.

The project's `default` is a stock database. The control runs the same view there, with a local twin of each model.
"""
