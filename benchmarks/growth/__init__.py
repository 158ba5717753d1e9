"""Work whose cost could grow faster than its size. The package is also the Django app that the work uses."""
