"""The site whose database is adopted, copied and restored."""
