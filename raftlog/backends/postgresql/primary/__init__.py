"""The primary: choosing it, watching its transactions, and replacing it when it fails. Start with supervisor.py."""
