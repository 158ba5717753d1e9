"""Decides which results are stored encrypted, for commands and for idempotent transactions (rule: secret outcomes)."""

from typing import Final

from django.db import connections

from raftlog.apply import features
from raftlog.apply.metadata.tables import AppliedIndex
from raftlog.apply.port import BackendPort
from raftlog.client.node_log import log_for
from raftlog.commands.values import codec
from raftlog.commands.values.encryption import encrypt, is_encrypted
from raftlog.commands.values.secret_values import is_secret_result

_NONE: Final = codec.encode(None)


def result_to_store(alias: str, function: str, result: bytes, *, has_secret_input: bool) -> bytes:
    """Return the encoded result of the command or function with this name as it may be stored. Needs a transaction."""
    if result == _NONE or is_encrypted(result):
        return result
    is_secret = has_secret_input or is_secret_result(function, result)
    return encrypt(result) if is_secret and may_encrypt(alias) else result


def may_encrypt(alias: str) -> bool:
    """Return whether every host can read an encrypted outcome (rule: feature version)."""
    if not isinstance(connections[alias], BackendPort) or log_for(alias).is_inline:
        return True  # a test, which has no other host
    # Every entry changes this row. Querying the row without a WHERE clause keeps the row out of the read set.
    current = AppliedIndex.objects.using(alias).order_by("-applied_index")  # see applied.CURRENT_ROW
    return (current.values_list("feature_version", flat=True).first() or features.FIRST) >= features.ENCRYPTED_OUTCOMES
