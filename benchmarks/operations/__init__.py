"""The operations that read or copy a whole database."""
