"""The template filters that the admin's pages use."""
