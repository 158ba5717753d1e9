"""A minimal Django project, for the benchmarks other than whole_site and for tests of real processes."""
