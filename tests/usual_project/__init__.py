"""The tutorial's project with the packages that most projects have, from development to a restore."""
