"""The benchmark of migrations, test databases and bulk writes."""
