"""A moving picture of a page: the frames that Chromium draws, as an animated WebP of a modest size."""

import base64
import io
from pathlib import Path
from typing import Any

from PIL import Image, ImageChops

MAX_BYTES = 600_000
WIDTH = 700  # pixels
LONGEST = 1.2  # seconds that a frame stands still: a film has no need to wait
RATES = (8, 5, 3, 2)  # frames a second, the first that fits


class Film:
    """Use it as a context manager. `clip`: x, y, width, height of the part of the viewport that is kept."""

    def __init__(self, page: Any, clip: tuple[int, int, int, int]) -> None:
        self._session = page.context.new_cdp_session(page)
        self._session.on("Page.screencastFrame", self._take)
        x, y, width, height = clip
        self._box = (x, y, x + width, y + height)
        self._frames: list[tuple[float, bytes]] = []  # (seconds, PNG)

    def _take(self, event: dict[str, Any]) -> None:
        self._session.send("Page.screencastFrameAck", {"sessionId": event["sessionId"]})
        at = event["metadata"]["timestamp"]
        if not self._frames or at >= self._frames[-1][0] + 1 / RATES[0]:
            self._frames.append((at, base64.b64decode(event["data"])))

    def __enter__(self) -> Film:
        # Without the noise of JPEG, what stands still costs the film nothing.
        self._session.send("Page.startScreencast", {"format": "png", "everyNthFrame": 4})
        return self

    def __exit__(self, *exc_info: object) -> None:
        self._session.remove_listener("Page.screencastFrame", self._take)
        self._session.send("Page.stopScreencast")
        self._session.detach()

    def save(self, path: Path) -> int:
        """Write the film, and return how many different frames it has. Raises ValueError if no rate fits MAX_BYTES."""
        pictures = self._pictures()
        for rate in RATES:
            frames: list[tuple[float, Image.Image]] = []
            for at, picture in pictures:
                if not frames or at >= frames[-1][0] + 1 / rate:
                    frames.append((at, picture))
            ends = [at for at, _ in frames[1:]] + [frames[-1][0] + LONGEST]
            durations = [round(1000 * min(LONGEST, end - at)) for (at, _), end in zip(frames, ends, strict=True)]
            film = io.BytesIO()
            first, *others = [picture for _, picture in frames]
            options = {"quality": 40, "method": 4, "minimize_size": True}  # without key frames, it has half the size
            first.save(film, "WEBP", save_all=True, append_images=others, duration=durations, loop=0, **options)
            if film.tell() <= MAX_BYTES:
                path.write_bytes(film.getvalue())
                return len(frames)
        raise ValueError(f"{path.name}: {film.tell()} bytes at {RATES[-1]} frames a second; the limit is {MAX_BYTES}")

    def _pictures(self) -> list[tuple[float, Image.Image]]:
        """The frames in their final size, without those that look like the one before."""
        kept: list[tuple[float, Image.Image]] = []
        for at, data in self._frames:
            picture = Image.open(io.BytesIO(data)).convert("RGB").crop(self._box)
            picture = picture.resize((WIDTH, WIDTH * picture.height // picture.width), Image.Resampling.LANCZOS)
            if not kept or max(high for _, high in ImageChops.difference(picture, kept[-1][1]).getextrema()) > 40:
                kept.append((at, picture))
        return kept
