"""A record that waits for a handler keeps nothing of its call alive, and still describes the failure."""

import dataclasses
import gc
import json
import logging
import sys
import traceback
import weakref

import pytest
from django.core import mail
from django.core.exceptions import ValidationError
from django.template import TemplateDoesNotExist
from django.utils.log import AdminEmailHandler

from raftlog.utils.detached_records import detach


class Report:
    def __repr__(self):
        return "<report>"


@dataclasses.dataclass(frozen=True)
class FrozenError(Exception):
    report: object


def fail(error):
    raise error


def chained(report):
    try:
        fail(KeyError(report))
    except KeyError as error:
        error.add_note("while summarizing")
        raise ValueError("no report") from error


def grouped(report):
    try:
        chained(report)
    except ValueError as error:
        raise ExceptionGroup("several", [error, OSError(2, "No such file", "x")]) from None


def record_of(function, report, message="%s failed", arguments=None):
    try:
        function(report)
    except Exception:  # noqa: BLE001
        arguments = arguments or (report,)
        record = logging.LogRecord("raftlog.node", logging.ERROR, __file__, 1, message, arguments, sys.exc_info())
    record.context = {"reports": [report]}
    return record


FAILURES = [
    chained,
    grouped,
    lambda report: report.missing,  # the exception has the object
    lambda report: fail(FrozenError(report)),
    lambda report: fail(ValidationError({"report": "is wrong"})),
    lambda report: fail(TemplateDoesNotExist("x.html", backend=report)),
    lambda report: json.loads("{"),
    lambda report: b"\xff".decode(),
]


@pytest.mark.parametrize("function", FAILURES)
def test_the_copy_has_the_same_text_and_places_but_keeps_no_object_alive(function, settings):
    report = Report()
    record, reference = record_of(function, report), weakref.ref(report)
    copied = detach(record).record
    assert (copied.msg, copied.getMessage()) == ("%s failed", "<report> failed")
    assert (copied.exc_info[0].__name__, str(copied.exc_info[1])) == (
        record.exc_info[0].__name__,
        str(record.exc_info[1]),
    )
    assert traceback.extract_tb(copied.exc_info[2]) == traceback.extract_tb(record.exc_info[2])
    assert record.exc_info[2].tb_frame.f_locals["report"] is report

    del record, report
    gc.collect()
    assert reference() is None
    settings.ADMINS = ["operator@example.com"]
    settings.MAILERS = {"default": {"BACKEND": "django.core.mail.backends.locmem.EmailBackend"}}
    AdminEmailHandler(include_html=True).emit(copied)
    assert "in record_of\n    function(report)" in mail.outbox[-1].body


def test_causes_notes_and_the_members_of_a_group_remain():
    text = logging.Formatter().format(detach(record_of(grouped, Report())).record)
    for part in ("KeyError: ", "while summarizing", "direct cause", "FileNotFoundError: [Errno 2]", "in chained"):
        assert part in text


def test_large_and_circular_values_are_cut():
    circular = []
    circular.append(circular)
    record = record_of(lambda text: fail(ValueError(text)), "x" * 5_000_000, "%s %s", (b"y" * 5_000_000, circular))
    assert detach(record).size < 300_000
