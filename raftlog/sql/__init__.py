"""Reads SQL text without a database: its tokens, the kinds of statement, and their conditions. Both engines use it."""
