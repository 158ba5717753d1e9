"""Commands, from the `@command` decorator to their result, and idempotency keys. Start with decorator.py."""
