"""Commands, from the `@command` decorator to their result, and idempotency keys.

A caller uses decorator.py and propose.py. The leader's worker (node/worker/) uses running/.
"""
