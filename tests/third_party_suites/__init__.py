"""The test suites of third-party apps, on the stock backend and on raftlog's, compared test by test.

    python -m tests.third_party_suites [guardian,reversion,drf] [--log nodes|inline] [--processes] [--json]

The source distributions of django-guardian, django-reversion and djangorestframework hold their tests.
The dependency group "suites" installs the packages that those tests import. Every TestCase commits for real.
"""
