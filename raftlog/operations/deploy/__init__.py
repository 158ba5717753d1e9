"""The files that `raft deploy` writes: systemd units, HAProxy and nginx configurations, and Prometheus alert rules."""
