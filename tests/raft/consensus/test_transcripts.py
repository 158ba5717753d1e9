"""The answers in each transcript are right. REWRITE_TRANSCRIPTS=1 writes the present answers."""

import os
from pathlib import Path

import pytest

from tests.raft.consensus.transcript import Transcript

DIRECTORY = Path(__file__).parent / "transcripts"


@pytest.mark.parametrize("path", sorted(DIRECTORY.glob("*.txt")), ids=lambda path: path.stem)
def test_a_transcript_answers_as_written(path):
    written = path.read_text()
    answered = Transcript().answer(written)
    if os.environ.get("REWRITE_TRANSCRIPTS"):
        path.write_text(answered)
    else:
        assert answered == written
