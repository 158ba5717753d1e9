"""The bank stores cents, and every page shows euros."""

from decimal import Decimal


def euros(cents: int) -> str:
    """Return an amount such as "1,200" or "4.50"."""
    return f"{Decimal(cents) / 100:,.2f}".removesuffix(".00")
