"""The files that `raft deploy` writes for systemd, Kubernetes and Compose, with their proxies and alert rules."""
