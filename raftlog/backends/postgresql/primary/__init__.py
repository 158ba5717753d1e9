"""The primary: choosing it, admitting its transactions, and replacing it when it fails. Start with supervisor.py."""
