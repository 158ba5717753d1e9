"""The handler of a real SMTP server."""

import email
import email.policy
import queue

import pytest

from tests.hosts import TIMEOUT


class Inbox(queue.Queue):
    async def handle_DATA(self, server, session, envelope):
        self.put(email.message_from_bytes(envelope.content, policy=email.policy.default))
        return "250 OK"

    def next_body(self):
        return self.get(timeout=TIMEOUT).get_content()

    def assert_stays_empty(self, seconds):
        with pytest.raises(queue.Empty):
            pytest.fail(str(self.get(timeout=seconds)))
