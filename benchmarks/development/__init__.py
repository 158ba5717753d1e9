"""What `migrate` and a project's tests cost, beside the stock backend."""
