"""What an operator does with a cluster, through `manage.py raft` or the admin. Each subpackage is one task."""
