"""Follows docs/howto/containers.md in real Docker Compose and Kubernetes: the stage `containers` of .ci/long."""
