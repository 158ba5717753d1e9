"""ENGINE = "raftlog.backends.spatialite": GeoDjango's SpatiaLite backend, with replicated transactions."""
