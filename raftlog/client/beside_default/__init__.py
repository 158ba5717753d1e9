"""The rules for a replicated alias beside `default`, where Django's tools mean `default` if they get no alias.

The two databases never share a transaction (rule: beside default).
"""
