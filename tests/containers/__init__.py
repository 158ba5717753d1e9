"""Follows docs/howto/containers.md in real Docker Compose and Kubernetes. tests/README.md has the commands."""
