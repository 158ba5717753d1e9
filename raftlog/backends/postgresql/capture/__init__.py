"""Records a transaction's rows, sequences, settings and notifications for its entry. Start with changes.py."""
