"""Migrations and models of widely used packages, on the stock backend and on raftlog's, compared.

    python -m tests.packages [django-taggit,wagtail] [--engine sqlite3|postgresql] [--installed DIRECTORY] [--write]

Each package gets a project. The project migrates forward, writes through every model of the package, and migrates back
to zero. It does so on the stock backend, and on three nodes. Their databases are compared after each step.
"""
