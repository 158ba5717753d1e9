"""Settings that turn raftlog into a later release, whose feature version changes certification."""

from raftlog.apply import features
from raftlog.apply.transactions.results import ApplyStatus, Refused
from raftlog.backends.sqlite3.apply.entry import TransactionEntry
from raftlog.testing.node_settings import *  # noqa: F403

features.SUPPORTED = NEXT = features.SUPPORTED + 1
certify_as_before = TransactionEntry.certify


def certify(self):
    if "django_session" in dict(self.write_set.tables) and self.versions.feature_version() >= NEXT:
        raise Refused(ApplyStatus.INTEGRITY, "the next release refuses sessions")
    certify_as_before(self)


TransactionEntry.certify = certify
