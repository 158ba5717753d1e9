"""The fresh read before `raft backup`, without which a backup could be older than its date (rule: fresh reads)."""

from raftlog.client.node_log import log_for
from raftlog.conf import Settings
from raftlog.contrib.backups.errors import StaleHost
from raftlog.exceptions.database import ReadNotConfirmed
from raftlog.operations.ask import is_listening
from raftlog.operations.recovery.losses import entries_not_applied
from raftlog.operations.recovery.survivors import SurvivorError, read_directory


def confirm_up_to_date(settings: Settings) -> None:
    """Wait until this host's database has every earlier commit, whatever MAX_STALENESS allows. Raises StaleHost."""
    if not is_listening(settings) and _is_only_member(settings) and not entries_not_applied(settings).count:
        return  # nothing newer exists, so no node need be started
    log = log_for(settings.database)
    try:
        log.wake_node()  # a single voter's read does not wait until its node has applied the log
        log.read_index()
    except ReadNotConfirmed as error:
        raise StaleHost(
            f"no backup was made, because no leader has confirmed that the database of {settings.node_id} is up to "
            "date. See `manage.py raft status`, or make the backup on another member. To rescue this host's data as it "
            "is, run `manage.py raft backup FILE --allow-stale`"
        ) from error


def _is_only_member(settings: Settings) -> bool:
    """Return whether this host is the only member, according to its log.

    The settings cannot tell, because the MEMBERS of a removed host may name only itself.
    """
    try:
        survivor = read_directory(settings.data_dir)
    except SurvivorError:
        return False
    return survivor.configuration.servers.keys() == {survivor.node_id}
