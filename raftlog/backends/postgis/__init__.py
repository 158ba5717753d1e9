"""ENGINE = "raftlog.backends.postgis": GeoDjango's PostGIS backend, with replicated transactions."""
