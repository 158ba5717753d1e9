"""Puts a request back as the client sent it, so that a retry sees nothing of what an earlier attempt has done."""

import io
import weakref
from collections.abc import Callable
from tempfile import SpooledTemporaryFile
from typing import IO

from django.conf import settings
from django.http import HttpRequest

from raftlog.django_internals.http import body_stream, limit_of, set_body_stream


class RecordedRequest:
    """Records a request whose body is still unread. Only the part that an attempt reads is stored."""

    def __init__(self, request: HttpRequest) -> None:
        self._request = request
        self._attributes = dict(request.__dict__)
        self._dictionaries = {name: dict(value) for name, value in self._attributes.items() if type(value) is dict}
        stream = body_stream(request)
        # Under WSGI, an application may also read the server's stream, of which Django's own is a view.
        self._limit = limit_of(stream) if "wsgi.input" in request.META else None
        self._source: IO[bytes] | None = stream if self._limit is None else request.META["wsgi.input"]
        self._file: IO[bytes]
        if getattr(stream, "seekable", bool)():  # under ASGI, Django has stored the whole body
            self._file, self._source = stream, None
        else:
            self._file = SpooledTemporaryFile(  # noqa: SIM115
                settings.FILE_UPLOAD_MAX_MEMORY_SIZE or 1, dir=settings.FILE_UPLOAD_TEMP_DIR
            )
        self.close = weakref.finalize(request, self._file.close)

    def rewind(self) -> None:
        """Restore the request to the state in which it was recorded. Call this before each attempt.

        Django then parses the body again, with that attempt's upload handlers.
        """
        request = self._request
        HttpRequest.close(request)  # the uploads of the previous attempt
        request.__dict__.clear()
        request.__dict__.update(self._attributes)
        for name, items in self._dictionaries.items():  # in place, because META is also the server's `environ`
            self._attributes[name].clear()
            self._attributes[name].update(items)
        reader = _Reader(self._file, self._source)
        if self._limit is not None:
            request.META["wsgi.input"] = reader
        set_body_stream(request, reader, self._limit)


class _Reader(io.IOBase):
    """Reads `file` from its start, and then the rest of `source`, which is appended to `file`. Closes neither."""

    def __init__(self, file: IO[bytes], source: IO[bytes] | None) -> None:
        self._file, self._source = file, source
        file.seek(0)

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return self._source is None

    def seek(self, offset: int, whence: int = io.SEEK_SET, /) -> int:
        return self._file.seek(offset, whence) if self.seekable() else super().seek(offset, whence)

    def read(self, size: int | None = -1, /) -> bytes:
        data = self._file.read(-1 if size is None else size)
        return data if self._source is None else self._complete(data, size, self._source.read)

    def readline(self, size: int | None = -1, /) -> bytes:
        data = self._file.readline(-1 if size is None else size)
        if self._source is None or data.endswith(b"\n"):
            return data
        return self._complete(data, size, self._source.readline)

    def _complete(self, data: bytes, size: int | None, read: Callable[..., bytes]) -> bytes:
        if len(data) == size:
            return data
        more = read() if size is None or size < 0 else read(size - len(data))
        self._file.write(more)
        return data + more
