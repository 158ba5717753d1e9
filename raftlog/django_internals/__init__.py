"""Everything that raftlog does with Django's private attributes, and each method of Django's that it replaces.

Django may change these in any feature release, so each module passes its names to require() (utils/upstream.py). The
backends' overrides stay in their classes, and require their names there. docs/reference/patches.md describes the
effects, and tests/django_internals tests them.
"""
