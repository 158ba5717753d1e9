"""Django database backends that capture the rows a transaction changes and replicate them through the log."""
