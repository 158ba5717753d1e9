"""macOS and Windows, as far as a Linux machine can test them."""
