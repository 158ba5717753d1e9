"""Loads Twisted and autobahn without the parts that a node does not use, which saves it about 14 MB.

Twisted loads pyOpenSSL and cryptography if they are installed. autobahn loads WAMP, a protocol that Daphne does not
speak, with cryptography and several serializers. If click is installed, autobahn also uses it on every frame
(findings/autobahn-colors-unlogged-messages.sh).
"""

from __future__ import annotations

import sys
from contextlib import suppress
from importlib import import_module
from types import SimpleNamespace
from typing import Any, Final

_TLS_PACKAGES: Final = ("OpenSSL", "service_identity")
_AUTOBAHN_EXTRAS: Final = ("cbor2", "click", "msgpack", "ubjson", "ujson", "umsgpack")
# What Daphne imports of the two. None of these modules installs a reactor.
_MODULES: Final = (
    "twisted.internet.asyncioreactor",
    "twisted.internet.endpoints",
    "twisted.web.http",
    "autobahn.twisted.websocket",
)


def preload_for_daphne(*, uses_tls: bool) -> None:
    """Call this before Daphne is imported, while no other thread imports. The project can still import anything later.

    If another release of these libraries needs what is left out, Daphne's own imports load those parts.
    """
    modules: dict[str, Any] = sys.modules
    # None makes an import fail, as if the package were not installed.
    placeholders: dict[str, Any] = dict.fromkeys(_AUTOBAHN_EXTRAS if uses_tls else _AUTOBAHN_EXTRAS + _TLS_PACKAGES)
    placeholders["autobahn.twisted.wamp"] = SimpleNamespace(ApplicationSession=None)
    replaced = placeholders.keys() - modules.keys()
    modules.update({name: placeholders[name] for name in replaced})
    try:
        with suppress(ImportError):
            for name in _MODULES:
                import_module(name)
    finally:
        for name in replaced:
            del modules[name]
