"""Sentry, OpenTelemetry and structlog with their defaults, except that they report to files."""

import json
from pathlib import Path

import sentry_sdk
import structlog
from opentelemetry import trace
from opentelemetry.sdk.trace import SpanProcessor


def record(name, value):
    with (Path(__file__).parents[1] / f"{name}.jsonl").open("a") as file:
        file.write(json.dumps(value, default=str) + "\n")


class EventsToFile(sentry_sdk.transport.Transport):
    def capture_envelope(self, envelope):
        if event := envelope.get_event():
            record("events", event)


class SpansToFile(SpanProcessor):
    def on_end(self, span):
        record("spans", {"name": span.name, "trace": span.context.trace_id, **span.attributes})


def log_to_file(logger, method, event):
    record("logs", event)
    raise structlog.DropEvent


def start():
    sentry_sdk.init("http://key@127.0.0.1/1", transport=EventsToFile, traces_sample_rate=1)
    trace.get_tracer_provider().add_span_processor(SpansToFile())
    structlog.configure(
        processors=[structlog.contextvars.merge_contextvars, log_to_file],
        logger_factory=structlog.stdlib.LoggerFactory(),
    )
