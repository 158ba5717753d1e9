"""A Django app with the commands of the `contrib` case, and a module of measurements for each contrib app."""
