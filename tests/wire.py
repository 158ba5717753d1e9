"""Requests and their answers as they arrive from another process."""

import msgspec

from raftlog.raft.transport.client_messages import Request


def over_the_wire(request, answer):
    """Return `answer(request)`, after encoding and decoding both the request and the answer."""
    sent = msgspec.msgpack.decode(msgspec.msgpack.encode(Request.of(1, request)), type=Request)
    return request.decode_answer(msgspec.msgpack.encode(answer(msgspec.convert(sent.arguments, type(request)))))
