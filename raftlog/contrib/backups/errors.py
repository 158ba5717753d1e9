"""The errors of backups and restores."""

from raftlog.exceptions.storage import RecoveryError


class BackupError(RecoveryError):
    """A backup could not be created, found or read."""


class DamagedFile(BackupError):
    """The storage answers, but a file is missing, truncated or modified."""


class KeyUnavailable(BackupError):
    """This host cannot encrypt or decrypt a file. That says nothing about whether the file is complete."""


class UnknownFormat(BackupError):
    """A file is complete, but another version of raftlog has written it."""


class StaleHost(BackupError):
    """No backup was made, because this host's database may lack writes that the cluster has committed."""


class ClusterNotBegun(BackupError):
    """The database has yet to apply the first entry of its cluster, as during the replay of an archive."""


class BackupInProgress(BackupError):
    """Another process or thread is making a backup on this host."""
