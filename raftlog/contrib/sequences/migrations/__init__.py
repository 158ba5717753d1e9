"""The migrations that make the table of gapless numbers."""
