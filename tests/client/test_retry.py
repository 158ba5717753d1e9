"""A function or request runs again after a conflict, unless that would repeat a final effect (rule: retries)."""

import contextvars
import io
from contextlib import nullcontext, suppress
from pathlib import Path
from tempfile import SpooledTemporaryFile
from unittest.mock import Mock

import pytest
from asgiref.sync import async_to_sync, sync_to_async
from django.core.files.uploadedfile import SimpleUploadedFile
from django.core.files.uploadhandler import TemporaryFileUploadHandler
from django.core.handlers.asgi import ASGIHandler, ASGIRequest
from django.db import IntegrityError, OperationalError, connections, models, transaction
from django.db.transaction import TransactionManagementError
from django.http import HttpResponse, QueryDict, StreamingHttpResponse
from django.test import AsyncRequestFactory, Client, override_settings
from django.urls import path
from rest_framework.decorators import api_view

from raftlog import retry_on_conflict
from raftlog.apply.transactions.results import ApplyResult, ApplyStatus
from raftlog.client import effects
from raftlog.client.effects import Effects
from raftlog.client.node_log import use_log
from raftlog.exceptions.database import TransactionConflict

ALIAS = "replicated"


class ConflictingLog:
    """The next `left` commits end in a conflict. Later ones reach the real log."""

    is_inline = True
    timeout = 0.0

    def __init__(self, log, left):
        self.log = log
        self.left = left

    def read_lease(self) -> None:
        return None

    def confirm_reads(self, max_age: float) -> None:
        """The test decides how far this host lags."""

    def commit(self, write_set, body, applier=None, lock=None):
        if self.left:
            self.left -= 1
            return ApplyResult(ApplyStatus.CONFLICT, "a conflict that the test made")
        return self.log.commit(write_set, body, applier, lock)


@pytest.fixture
def database(make_database):
    return make_database()


def conflicts(database, count):
    database.local_transaction.log = ConflictingLog(database.log, count)


def insert(database):
    with transaction.atomic(ALIAS):
        database.run("INSERT INTO plain VALUES (1, 1)")


def test_a_function_is_retried_after_a_conflict(database):
    conflicts(database, 3)
    runs = []

    @retry_on_conflict
    def work():
        runs.append(1)
        insert(database)
        return "done"

    assert work() == "done"
    assert len(runs) == 4
    assert database.run("SELECT count(*) FROM plain") == [(1,)]


def test_a_function_that_always_conflicts_raises_the_conflict(database):
    conflicts(database, 1000)
    with pytest.raises(TransactionConflict, match="a conflict that the test made"):
        retry_on_conflict(insert)(database)
    assert 1 < 1000 - database.local_transaction.log.left < 20


@pytest.mark.parametrize("final", ["entry", "command", "other alias"])
def test_a_function_with_a_final_effect_is_not_retried(database, final):
    runs = []

    @retry_on_conflict
    def work():
        runs.append(1)
        if final == "entry":
            database.run("INSERT INTO plain VALUES (0, 0)")
        elif final == "command":
            effects.note_final_effect()
        else:
            with connections["default"].cursor() as cursor:
                cursor.execute("CREATE TABLE IF NOT EXISTS elsewhere (a)")
        conflicts(database, 1)
        insert(database)

    with pytest.raises(TransactionConflict):
        work()
    assert len(runs) == 1


def test_a_coroutine_function_is_refused():
    async def work():
        pass

    with pytest.raises(TypeError, match="sync_to_async"):
        retry_on_conflict(work)


def test_retry_on_conflict_is_refused_inside_a_transaction(database):
    database.run("SELECT 1")
    with transaction.atomic(ALIAS), pytest.raises(TransactionManagementError, match="insert retries on conflict"):
        retry_on_conflict(insert)(database)


# Requests

# One item for each run of a view: the data that it has seen.
RUNS = []


def insert_word(word):
    with transaction.atomic(ALIAS), connections[ALIAS].cursor() as cursor:
        cursor.execute("INSERT INTO plain VALUES (%s, 1)", [word])


def view(request):
    RUNS.append((request.POST.get("word"), request.FILES["file"].read()))
    insert_word(request.POST["word"])
    return HttpResponse("fine")


def pop_field(request):
    request.POST._mutable = True
    return request.POST.pop("word", None)


def rename(request):
    request.FILES["file"].name = f"user7-{request.FILES['file'].name}"
    return request.FILES["file"].name


def move(request):
    request.upload_handlers = [TemporaryFileUploadHandler(request)]
    stored = Path(request.FILES["file"].temporary_file_path())
    content = stored.read_bytes()
    stored.unlink()  # as FileSystemStorage does
    return content


def pop_file(request):
    with request.FILES.pop("file")[0] as file:
        return file.read()


def read_as_text(request):
    with io.TextIOWrapper(request.FILES["file"].file) as text:  # this closes the upload
        return text.read()


def read_stream(request):
    return len(request.read())


def pop_query(request):
    request.GET._mutable = True
    return request.GET.pop("query", None), request.META.pop("QUERY_STRING")


CHANGES = {each.__name__: each for each in (pop_field, rename, move, pop_file, read_as_text, read_stream, pop_query)}


def changing_view(request, name):
    RUNS.append(CHANGES[name](request))
    insert_word(name)
    return HttpResponse("fine")


def reading_more_view(request):
    reads = [lambda: [request.read(5)], lambda: [request.readline(), request.readline()], lambda: [request.read()]]
    RUNS.append(reads[len(RUNS)]())
    insert_word("read")
    return HttpResponse("fine")


def reading_input_view(request):
    RUNS.append(request.META["wsgi.input"].read(int(request.META["CONTENT_LENGTH"])))
    insert_word("read")
    return HttpResponse("fine")


@api_view(["POST"])
def rest_view(request):
    if isinstance(request.data, QueryDict):
        request.data._mutable = True
    RUNS.append(request.data.pop("words", None))
    insert_word("rest")
    return HttpResponse("fine")


def own_loop_view(request):
    RUNS.append("runs")
    while True:
        with suppress(TransactionConflict):
            insert_word("word")
            return HttpResponse("fine")


async def swallowing_async_view(request):
    """Its second write comes after a conflict, and must get through the event loop to the middleware."""
    return await sync_to_async(own_loop_view)(request)


def violating_view(request):
    RUNS.append("runs")
    with suppress(IntegrityError), connections[ALIAS].cursor() as cursor:
        cursor.execute(INSERT)
    return HttpResponse(status=409)


def streaming_view(request):
    def rows():
        RUNS.append("streams")
        yield "a"
        insert_word("streamed")

    return StreamingHttpResponse(rows())


def marking_view(request):
    RUNS.append(getattr(request, "mark", "unmarked"))
    request.mark = "marked"
    request.META["MARK"] = "marked"
    insert_word(request.META.get("MARK"))
    return HttpResponse("fine")


def swallowing_view(request, status):
    RUNS.append("runs")
    try:
        insert_word("word")
    except OperationalError:
        return HttpResponse("bad", status=status)
    return HttpResponse("fine")


def writing_view(request):
    RUNS.append("runs")
    insert_word("word")
    return HttpResponse("fine")


class WritesAfterwards:
    """A middleware that writes after each view, as one that logs requests does."""

    def __init__(self, get_response):
        self.get_response = get_response

    def __call__(self, request):
        response = self.get_response(request)
        insert_word("log")
        return response


urlpatterns = [
    path("form/", view),
    path("change/<name>/", changing_view),
    path("read-more/", reading_more_view),
    path("read-input/", reading_input_view),
    path("rest/", rest_view),
    path("own-loop/", own_loop_view),
    path("swallow-async/", swallowing_async_view),
    path("violate/", violating_view),
    path("stream/", streaming_view),
    path("mark/", marking_view),
    path("swallow/<int:status>/", swallowing_view),
    path("write/", writing_view),
]
RETRY = "raftlog.middleware.RetryConflictsMiddleware"
requests_settings = override_settings(ROOT_URLCONF=__name__, MIDDLEWARE=[RETRY], ALLOWED_HOSTS=["*"])


@pytest.fixture(autouse=True)
def _no_earlier_runs():
    RUNS.clear()


def post(url, data=None, **options):
    return Client(raise_request_exception=False).post(url, data, **options)


def words(database):
    return [word for (word,) in database.run("SELECT a FROM plain ORDER BY a")]


@requests_settings
def test_a_request_is_retried_with_its_uploads(database):
    conflicts(database, 2)
    response = post("/form/", {"word": "w", "file": SimpleUploadedFile("f.txt", b"content")})
    assert response.content == b"fine"
    assert RUNS == [("w", b"content")] * 3
    assert words(database) == ["w"]


@requests_settings
def test_a_streaming_response_is_not_retried(database):
    conflicts(database, 1)
    response = Client().get("/stream/")
    with pytest.raises(TransactionConflict):
        list(response.streaming_content)
    assert RUNS == ["streams"]


@requests_settings
def test_each_run_gets_the_request_without_changes_of_earlier_runs(database):
    conflicts(database, 2)
    assert post("/mark/").content == b"fine"
    assert RUNS == ["unmarked"] * 3
    assert words(database) == ["marked"]


@pytest.fixture(params=["WSGI", "ASGI"])
def send(request, settings):
    """post(), under each kind of server."""
    settings.ROOT_URLCONF, settings.MIDDLEWARE = __name__, [RETRY]
    return post if request.param == "WSGI" else post_to_asgi


def post_to_asgi(url, data=None, **options):
    """Unlike AsyncClient, this gives the request a stored body, as Django's ASGI handler does."""
    built = AsyncRequestFactory().post(url, data, **options)
    with SpooledTemporaryFile(100) as body:
        body.write(built.read())
        body.seek(0)
        request = ASGIRequest(built.scope, body)
        response = async_to_sync(ASGIHandler().get_response_async)(request)
        request.close()
    return response


@pytest.mark.slow
@pytest.mark.parametrize("size", [10, 300_000])
@pytest.mark.parametrize("name", CHANGES)
def test_each_attempt_gets_the_form_that_the_client_sent(database, send, settings, name, size):
    """The attempts agree with a request that does not conflict. The larger upload is kept in temporary files."""
    settings.FILE_UPLOAD_MAX_MEMORY_SIZE = settings.DATA_UPLOAD_MAX_MEMORY_SIZE = 1000
    for count in (0, 2):
        conflicts(database, count)
        form = {"word": "w", "file": SimpleUploadedFile("f.txt", b"x" * size)}
        assert send(f"/change/{name}/?query=q", form).content == b"fine"
    assert RUNS[0]
    assert RUNS[1:] == [RUNS[0]] * 3


def test_a_retry_may_read_further_than_the_attempt_before_it(database, send, settings):
    settings.FILE_UPLOAD_MAX_MEMORY_SIZE = settings.DATA_UPLOAD_MAX_MEMORY_SIZE = 5
    conflicts(database, 2)
    assert send("/read-more/", b"one\ntwo\nthree", content_type="text/plain").content == b"fine"
    assert RUNS == [[b"one\nt"], [b"one\n", b"two\n"], [b"one\ntwo\nthree"]]


@requests_settings
def test_a_retry_can_read_the_stream_of_the_wsgi_server(database):
    conflicts(database, 1)
    assert post("/read-input/", b"raw", content_type="text/plain").content == b"fine"
    assert RUNS == [b"raw"] * 2


@pytest.mark.parametrize("kind", ["json", "multipart"])
def test_each_attempt_of_a_rest_framework_view_gets_the_data(database, send, kind):
    conflicts(database, 1)
    options = {"content_type": "application/json"} if kind == "json" else {}
    assert send("/rest/", {"words": ["a", "b"]}, **options).content == b"fine"
    assert RUNS == [["a", "b"]] * 2


@pytest.mark.parametrize("url", ["/swallow/200/", "/swallow/400/", "/swallow-async/", "/own-loop/"])
def test_a_request_whose_view_hides_the_conflict_is_retried(database, send, url):
    conflicts(database, 1)
    assert send(url).content == b"fine"
    assert (RUNS, words(database)) == (["runs"] * 2, ["word"])


@pytest.mark.parametrize("url", ["/write/", "/swallow/200/"])
def test_a_middleware_that_writes_after_the_view_does_not_prevent_the_retry(database, send, settings, caplog, url):
    settings.MIDDLEWARE = [RETRY, f"{__name__}.WritesAfterwards"]
    conflicts(database, 1)
    assert send(url).content == b"fine"
    assert RUNS == ["runs"] * 2
    assert words(database) == ["log", "word"]
    assert [record for record in caplog.records if record.name == "django.request"] == []


@requests_settings
def test_a_statement_that_is_retried_by_itself_does_not_repeat_the_request(database, write_locks):
    write_locks()
    database.local_transaction.log.apply_results = [ApplyStatus.CONFLICT, *[ApplyStatus.INTEGRITY] * 2]
    assert post("/violate/").status_code == 409
    assert RUNS == ["runs"]


@override_settings(ROOT_URLCONF=__name__, MIDDLEWARE=["raftlog.middleware.ServiceUnavailableMiddleware"])
def test_without_the_retry_middleware_a_view_runs_once_and_takes_the_write_lock(database, write_locks):
    events = write_locks(conflicts=1)
    assert post("/write/").status_code == 503
    assert (RUNS, events) == (["runs"], ["write lock", "commit", "end"])


@requests_settings
def test_a_request_that_always_conflicts_gets_500(database):
    conflicts(database, 1000)
    response = post("/form/", {"word": "w", "file": SimpleUploadedFile("f.txt", b"content")})
    assert response.status_code == 500
    assert 1 < len(RUNS) < 20


# The cluster's write lock


class WriteLockLog:
    """Notes in `events` what happens: "write lock" or "exclusive lock" is taken, "commit", "end" of the lock."""

    is_inline = False
    timeout = 0.0

    def __init__(self, log, apply_results=()):
        self.log = log
        self.apply_results = list(apply_results)
        self.events = []

    def take_write_lock(self, user, timeout, *, is_schema_lock):
        self.events.append("exclusive lock" if is_schema_lock else "write lock")
        return Mock(loss="", release=lambda: self.events.append("end"))

    def read_lease(self) -> None:
        return None

    def confirm_reads(self, max_age: float) -> None:
        """The test decides how far this host lags."""

    def commit(self, write_set, body, applier=None, lock=None):
        self.events.append("commit")
        if self.apply_results:
            return ApplyResult(self.apply_results.pop(0), "a conflict that the test made")
        local = applier.connection.transaction
        with local.internal(), local.capture.sink.muting():  # a node would apply on its own connection
            return self.log.commit(write_set, body, applier, lock)


@pytest.fixture
def write_locks(database):
    database.run("INSERT INTO worded VALUES ('w', 1)")

    def make(conflicts=0):
        log = WriteLockLog(database.log, [ApplyStatus.CONFLICT] * conflicts)
        database.connection.close()  # a connection keeps the log that it was opened with
        use_log(ALIAS, log)
        database.connection.ensure_connection()
        return log.events

    return make


INSERT = "INSERT INTO plain VALUES (1, 1)"
UPDATE = "UPDATE worded SET n = n + 1"
READ = "SELECT n FROM worded"


@pytest.mark.parametrize(
    ("statements", "expected"),
    [
        ([INSERT, INSERT], ["write lock", "commit", "end"]),
        ([UPDATE], ["write lock", "commit", "end"]),
        ([READ, INSERT], ["write lock", "commit", "end"]),
        ([INSERT, UPDATE, UPDATE], ["write lock", "commit", "end"]),
        (["INSERT OR IGNORE INTO plain VALUES (1, 1)"], ["write lock", "commit", "end"]),
        ([READ], []),
        (["CREATE TABLE made (a)", UPDATE], ["exclusive lock", "commit", "end"]),
    ],
)
def test_a_transaction_that_is_never_retried_takes_the_write_lock_at_its_first_write(
    database, write_locks, statements, expected
):
    events = write_locks()
    with transaction.atomic(ALIAS):
        for sql in statements:
            database.run(sql)
    assert events == expected
    assert database.run(READ) == [(1 + statements.count(UPDATE),)]
    database.assert_equal()


class Worded(models.Model):
    word = models.TextField(primary_key=True)
    n = models.IntegerField()

    class Meta:
        app_label = "tests_backends"
        db_table = "worded"
        managed = False

    def __str__(self):
        return self.word


def test_select_for_update_takes_no_lock_as_on_sqlite(database, write_locks):
    events = write_locks()
    for _ in range(2):
        with transaction.atomic(ALIAS):
            words = Worded.objects.using(ALIAS).select_for_update().filter(word="w")
            events.append(words.get().n)
            words.update(n=models.F("n") + 1)
    assert events == [1, "write lock", "commit", "end", 2, "write lock", "commit", "end"]


@pytest.mark.parametrize("sql", [INSERT, UPDATE])
def test_a_single_statement_takes_the_write_lock_when_it_is_retried(database, write_locks, sql):
    events = write_locks(conflicts=2)
    database.run(sql)
    assert events == ["commit", "write lock", "commit", "end", "write lock", "commit", "end"]


@pytest.mark.parametrize("sql", ["UPDATE worded SET n = 5 WHERE word = 'none'", "INSERT INTO worded VALUES ('w', 1)"])
def test_a_single_statement_that_fails_or_changes_nothing_is_retried_with_the_write_lock(database, write_locks, sql):
    """It may have missed a commit that this host has not applied, or that the lock's holder is about to make."""
    events = write_locks()
    with pytest.raises(IntegrityError) if "INSERT" in sql else nullcontext():
        database.run(sql)
    assert events == ["write lock", "end"]


@pytest.mark.parametrize("begin", ["BEGIN IMMEDIATE", "begin exclusive transaction"])
def test_begin_immediate_takes_the_write_lock_even_if_the_work_would_be_retried(database, write_locks, begin):
    events = write_locks()
    with Effects():
        database.run(begin)
        assert events == ["write lock"]
        database.run("COMMIT")
    assert events == ["write lock", "end"]


def test_a_task_that_outlives_its_request_is_not_optimistic(database, write_locks):
    events = write_locks()
    with Effects():
        context = contextvars.copy_context()
    context.run(transaction.atomic(ALIAS)(database.run), UPDATE)
    assert events == ["write lock", "commit", "end"]


def test_work_whose_input_cannot_be_read_again_is_not_optimistic(database, write_locks):
    events = write_locks()
    with Effects(can_restart=False), transaction.atomic(ALIAS):
        database.run(UPDATE)
    assert events == ["write lock", "commit", "end"]


def test_a_single_schema_statement_takes_the_exclusive_lock(database, write_locks):
    events = write_locks()
    database.run("CREATE TABLE made (a)")
    assert events == ["exclusive lock", "commit", "end"]


def test_a_schema_editor_takes_the_exclusive_lock_once(database, write_locks):
    for atomic in (True, False):
        events = write_locks()
        with database.connection.schema_editor(atomic=atomic) as editor:
            editor.execute(f"CREATE TABLE made_{atomic} (a)")
            editor.execute(f"CREATE TABLE again_{atomic} (a)")
            database.run(UPDATE)
        assert events == ["exclusive lock", *["commit"] * (1 if atomic else 3), "end"]
    events = write_locks()
    with pytest.raises(ZeroDivisionError), database.connection.schema_editor():
        database.run(f"SELECT {1 / 0}")
    assert events == ["exclusive lock", "end"]


def test_a_retry_takes_the_write_lock_before_it_reads(database, write_locks):
    events = write_locks(conflicts=1)

    @retry_on_conflict
    def work():
        with transaction.atomic(ALIAS):
            events.append("begins")
            (n,) = database.run(READ)[0]
            database.run("UPDATE worded SET n = %s", n + 1)

    work()
    assert events == ["begins", "commit", "write lock", "begins", "commit", "end"]
    assert database.run(READ) == [(2,)]


def test_a_function_takes_the_write_lock_after_its_first_commit(database, write_locks):
    events = write_locks()

    @retry_on_conflict
    def work():
        for _ in range(2):
            with transaction.atomic(ALIAS):
                database.run(UPDATE)

    work()
    assert events == ["commit", "write lock", "commit", "end"]


def test_a_transaction_that_only_reads_takes_no_lock_after_an_earlier_commit_or_in_a_retry(database, write_locks):
    events = write_locks(conflicts=1)

    def read():
        with transaction.atomic(ALIAS):
            database.run(READ)
            events.append("read")

    @retry_on_conflict
    def work():
        read()
        transaction.atomic(ALIAS)(database.run)(UPDATE)
        read()

    work()
    assert events == ["read", "commit", "read", "write lock", "commit", "end", "read"]


def test_an_open_transaction_takes_the_write_lock_before_a_write_to_another_database(database, write_locks):
    events = write_locks()

    @retry_on_conflict
    def work():
        with transaction.atomic(ALIAS), connections["default"].cursor() as cursor:
            database.run(UPDATE)
            cursor.execute("SELECT 1")
            events.append("writes elsewhere")
            cursor.execute("CREATE TABLE IF NOT EXISTS elsewhere (a)")
            events.append("has written")

    work()
    assert events == ["writes elsewhere", "write lock", "has written", "commit", "end"]
    assert database.run(READ) == [(2,)]
