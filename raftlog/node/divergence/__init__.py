"""The components that keep checking whether this node has the same rows as the others."""
