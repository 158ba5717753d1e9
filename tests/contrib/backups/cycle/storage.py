"""A storage in memory that, like SFTP, keeps whatever part of an upload has arrived."""

from collections.abc import Callable

from django.core.files.base import ContentFile
from django.core.files.storage import Storage


class FileServer:
    """The files and the faults that all connections share."""

    def __init__(self, *, lists_full_names: bool) -> None:
        self.lists_full_names = lists_full_names
        self.files: dict[str, bytes] = {}
        self.is_down = False
        self.arriving_fraction = 0.0  # of an upload during which the server goes down
        self.on_upload: Callable[[str, bool], None] = lambda path, is_whole: None
        self._interruption: Callable[[], None] | None = None
        self._steps_left = 0
        self._counts_only_uploads = False

    def interrupt(self, action: Callable[[], None] | None, after: int = 0, *, only_uploads: bool = False) -> None:
        """Call `action` once, after that many steps. Each call is a step, and the middle of an upload is another."""
        self._interruption = action
        self._steps_left = after
        self._counts_only_uploads = only_uploads

    def go_down(self) -> None:
        self.is_down = True

    def step(self, *, is_upload: bool = False) -> None:
        if self._interruption and (is_upload or not self._counts_only_uploads):
            self._steps_left -= 1
            if self._steps_left < 0:
                action, self._interruption = self._interruption, None
                action()
        if self.is_down:
            raise ConnectionError("the storage is down")

    def upload(self, path: str, data: bytes) -> None:
        self.step()
        self.files[path] = data[: int(len(data) * self.arriving_fraction)]
        self.on_upload(path, self.files[path] == data)
        self.step(is_upload=True)
        if path in self.files:  # another node may have deleted it meanwhile
            self.files[path] = data
            self.on_upload(path, True)

    def download(self, path: str) -> bytes:
        self.step()
        if path not in self.files:
            raise FileNotFoundError(path)
        return self.files[path]


class RemoteStorage(Storage):
    def __init__(self, connect: Callable[[], FileServer]) -> None:
        self._server = connect()

    def _save(self, name, content):
        self._server.upload(name, content.read())
        return name

    def _open(self, name, mode="rb"):
        return ContentFile(self._server.download(name))

    def size(self, name):
        return len(self._server.download(name))

    def exists(self, name):
        return name in self._server.files

    def delete(self, name):
        self._server.step()
        self._server.files.pop(name, None)

    def listdir(self, path):
        self._server.step()
        found = [name for name in self._server.files if name.startswith(f"{path}/")]
        if self._server.lists_full_names:  # as AzureStorage does
            return [], found
        if not found:
            raise FileNotFoundError(path)
        names = [name.removeprefix(f"{path}/") for name in found]
        directories = {name.split("/")[0] for name in names if "/" in name}
        return sorted(directories), [name for name in names if "/" not in name]
