"""Records a transaction's rows, sequences and notifications for its entry. Start with changes.py."""
