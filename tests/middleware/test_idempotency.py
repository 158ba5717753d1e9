"""IdempotencyMiddleware runs a request with a key once. A repeated request gets the first one's response."""

import gzip
import json
import os
import threading
from types import SimpleNamespace
from unittest.mock import patch

import pytest
from django.apps import apps
from django.contrib.auth.models import User
from django.core.files.uploadedfile import SimpleUploadedFile
from django.db import connection, transaction
from django.http import Http404, HttpResponse, HttpResponseRedirect, JsonResponse, StreamingHttpResponse
from django.test import Client, RequestFactory, override_settings
from django.test.client import encode_multipart
from django.urls import path
from django.views.decorators.gzip import gzip_page

import raftlog
from raftlog.apply.transactions.results import ApplyResult, ApplyStatus
from raftlog.client.node_log import use_log
from raftlog.client.transaction_log import InlineLog
from raftlog.commands.idempotency_key import IdempotencyName
from raftlog.commands.propose import refuse_inside_transaction
from raftlog.contrib.locks import lock
from raftlog.contrib.locks.models import Claim
from raftlog.exceptions.database import DatabaseLocked, TransactionOutcomeUnknown
from raftlog.exceptions.proposals import NoLeader
from raftlog.middleware import IdempotencyMiddleware
from raftlog.middleware import idempotency as module
from raftlog.models import IdempotencyKey
from raftlog.testing.inline import Inline
from tests.apply.conftest import migrated_sqlite
from tests.apply.warehouse import commands
from tests.apply.warehouse.models import Item

# One item for each run of a view: the data that it has seen.
RUNS = []
# Status and headers with which create() answers.
RESPONSE = {"status": 200, "headers": {}}


def add(request):
    RUNS.append(request.body)
    number = Item.objects.count() + 1
    Item.objects.create(pk=number, name=f"item {number}", stock=1)
    return number


def create(request):
    response = JsonResponse({"made": add(request)}, status=RESPONSE["status"], headers=RESPONSE["headers"])
    response.set_cookie("secret", "of this user")
    return response


def upload(request):
    RUNS.append((request.POST["word"], request.FILES["file"].read()))
    Item.objects.create(pk=1, name="uploaded", stock=1)
    return HttpResponseRedirect("/there/")


def stream(request):
    return StreamingHttpResponse(iter([str(add(request)).encode()]))


def empty(request):
    response = HttpResponse(status=204)
    del response["Content-Type"]
    return response


def break_transaction(request):
    Item.objects.create(pk=99, name="lost", stock=1)
    try:
        with transaction.atomic(savepoint=False):
            raise ValueError
    except ValueError:
        return HttpResponse("as if all were well")


def fail(request):
    add(request)
    raise RuntimeError


@transaction.non_atomic_requests
def propose_two(request):
    RUNS.append("run")
    first = commands.add_item.propose(name="nail", stock=10)
    left = commands.take.propose(name="nail", quantity=3)
    if "fail" in request.GET and len(RUNS) == 1:
        raise RuntimeError
    return JsonResponse([first, left], safe=False)


@transaction.non_atomic_requests
def propose_under_lock(request):
    """The first run fails after its first command."""
    RUNS.append("run")
    with lock("orders") as lease:
        first = commands.add_item.propose(name="nail", stock=10)
        if len(RUNS) == 1:
            raise RuntimeError
        left = commands.take.propose(name="nail", quantity=3)
    return JsonResponse([first, left, lease.token], safe=False)


def fail_after_commit(request):
    def propose_later():
        raise NoLeader("no leader is known")

    transaction.on_commit(propose_later)
    return create(request)


def raise_404(request):
    add(request)
    raise Http404


@transaction.non_atomic_requests
def propose_and_overlap(request):
    """A repeat arrives after the first run's command."""
    if "checks" in request.GET and Item.objects.exists():
        return HttpResponse(status=402)
    commands.add_item.propose(name="nail", stock=10)
    if RUNS:
        return HttpResponse("second")
    RUNS.append("run")
    with patch.object(module, "_running", module._Running()):  # as in another process
        RUNS.append(post(request.get_full_path()))
    return HttpResponse("first")


def check_out_as_guest(request, method):
    """login() calls the session's cycle_key(), and logout() calls its flush()."""
    getattr(request.session, method)()
    return create(request)


urlpatterns = [
    path("guest/<method>/", check_out_as_guest),
    path("overlap/", propose_and_overlap),
    path("propose_under_lock/", propose_under_lock),
    path("raise_404/", raise_404),
    path("shop/", lambda request: shop(request)),
    path("create/", create),
    path("other/", create),
    path("upload/", upload),
    path("stream/", stream),
    path("empty/", empty),
    path("compressed/", gzip_page(lambda request: HttpResponse("tea" * 1000))),
    path("break_transaction/", break_transaction),
    path("fail/", fail),
    path("fail_after_commit/", fail_after_commit),
    path("propose/", propose_two),
]


class Users:
    """Replaces AuthenticationMiddleware. A header names the user."""

    def __init__(self, get_response):
        self.get_response = get_response

    def __call__(self, request):
        if "X-User" in request.headers:
            request.user = User(pk=int(request.headers["X-User"]))
        return self.get_response(request)


MIDDLEWARE = [
    "raftlog.middleware.RetryConflictsMiddleware",
    f"{__name__}.Users",
    "raftlog.middleware.IdempotencyMiddleware",
]


@pytest.fixture(autouse=True)
def project(tmp_path, django_db_blocker):
    RUNS.clear()
    RESPONSE.update(status=200, headers={})
    use_log("default", InlineLog())
    settings = override_settings(ROOT_URLCONF=__name__, MIDDLEWARE=MIDDLEWARE, ALLOWED_HOSTS=["*"])
    with django_db_blocker.unblock(), migrated_sqlite(tmp_path), settings:
        with connection.schema_editor() as editor:
            editor.create_model(IdempotencyKey)
        yield


def post(url="/create/", body=None, key="k", user=None, **options):
    headers = {"X-Api-Key": "ann"} | ({} if key is None else {"Idempotency-Key": key})
    if user is not None:
        headers["X-User"] = str(user)
    if not isinstance(body, dict) or "file" not in body:
        options["content_type"] = "application/json"
        body = json.dumps(body)
    return Client(raise_request_exception=False).post(
        url, body, headers=headers | options.pop("headers", {}), **options
    )


def is_replayed(response):
    return response.headers.get("Idempotency-Replayed") == "true"


def test_a_repeat_gets_the_recorded_response_and_runs_nothing():
    RESPONSE.update(status=201, headers={"Location": "/items/1/", "X-Trace": "7"})
    first, again = post(), post()
    assert (first.status_code, first.content, is_replayed(first)) == (201, b'{"made": 1}', False)
    assert (again.status_code, again.content, is_replayed(again)) == (201, b'{"made": 1}', True)
    assert again["Location"] == "/items/1/"
    assert again["Content-Type"] == "application/json"
    assert "X-Trace" not in again
    assert not again.cookies
    assert len(RUNS) == Item.objects.count() == 1


def test_requests_without_a_key_or_with_a_safe_method_always_run():
    assert [post(key=None).content, post(key=None).content] == [b'{"made": 1}', b'{"made": 2}']
    client = Client()
    assert not any(is_replayed(client.get("/create/", headers={"Idempotency-Key": "k"})) for _ in range(2))
    assert not IdempotencyKey.objects.exists()


@pytest.mark.parametrize("other", [{"body": {"n": 2}}, {"url": "/other/"}, {"url": "/create/?page=2"}])
def test_another_request_with_the_same_key_is_refused(other):
    post(body={"n": 1})
    response = post(**{"body": {"n": 1}} | other)
    assert response.status_code == 422
    assert response["Content-Type"] == "application/problem+json"
    assert "for a different operation" in response.json()["detail"]
    assert Item.objects.count() == 1


def test_each_user_has_keys_of_their_own():
    answers = [post(user=user).content for user in (1, 2, None, 1, 2)]
    assert answers == [b'{"made": 1}', b'{"made": 2}', b'{"made": 3}', b'{"made": 1}', b'{"made": 2}']
    assert not is_replayed(post(headers={"Authorization": "Bearer x"}))
    assert is_replayed(post(headers={"Authorization": "Bearer x"}))
    assert not is_replayed(post(headers={"Authorization": "Bearer y"}))


@pytest.mark.parametrize("header", ["Authorization", "X-Api-Key", "X-Shop-Token", "X-Auth-User", "Cookie"])
def test_a_response_is_replayed_only_to_a_client_with_the_same_credentials(header):
    def post_as(credential, **headers):
        return post(headers={"X-Api-Key": "", header: credential, **headers})

    assert post_as("csrftoken=ann").content == b'{"made": 1}'
    assert post_as("csrftoken=bob").content == b'{"made": 2}'
    assert post_as("").content == b'{"made": 3}'
    changed = {"X-Forwarded-For": "192.0.2.2", "X-Request-Id": "2", "X-CSRFToken": "masked again"}
    assert post_as("csrftoken=ann", **changed).content == b'{"made": 1}'


@pytest.mark.parametrize("url", ["/create/", "/propose/"])
def test_an_address_entitles_no_client_to_a_recorded_response(url):
    headers = {"X-Api-Key": "", "X-Forwarded-For": "192.0.2.1", "X-Real-IP": "192.0.2.1"}
    with Inline("default"):
        first, again = post(url, headers=headers), post(url, headers=headers)
    assert (first.status_code, again.status_code, len(RUNS)) == (200, 409, 1)
    assert "already been processed" in again.json()["title"]
    assert "Retry-After" not in again


def test_a_key_may_be_quoted():
    post(key='"8e03978e-40d5"')
    assert is_replayed(post(key="8e03978e-40d5"))


@pytest.mark.parametrize("key", ["", "x" * 201, "\x01", '""'])
def test_an_invalid_key_is_refused(key):
    response = post(key=key)
    assert response.status_code == 400
    assert "1 to 200 printable characters" in response.json()["detail"]
    assert RUNS == []


@pytest.mark.parametrize("status", [500, 503, 429, 409, 401, 403])
def test_a_retriable_response_is_not_recorded_and_its_writes_are_rolled_back(status):
    RESPONSE["status"] = status
    assert post().status_code == status
    assert not Item.objects.exists()
    RESPONSE["status"] = 200
    assert not is_replayed(post())
    assert is_replayed(post())


def test_a_view_that_raises_records_nothing():
    assert post("/fail/").status_code == 500
    assert not Item.objects.exists()
    assert not IdempotencyKey.objects.exists()


def test_a_response_with_status_400_is_recorded():
    RESPONSE["status"] = 400
    post()
    assert post().status_code == 400
    assert len(RUNS) == 1


def test_a_view_that_breaks_its_transaction_records_nothing():
    assert post("/break_transaction/").content == b"as if all were well"
    assert not Item.objects.exists()
    assert not IdempotencyKey.objects.exists()


def test_a_repeated_form_is_recognised_by_its_fields_and_files():
    def send(word="w", content=b"c", token="a"):
        data = {"word": word, "file": SimpleUploadedFile("f.txt", content), "csrfmiddlewaretoken": token}
        return post("/upload/", data)

    assert send()["Location"] == "/there/"
    again = send(token="b")
    assert (again.status_code, again["Location"], is_replayed(again)) == (302, "/there/", True)
    assert send(content=b"d").status_code == send(word="v").status_code == 422
    assert RUNS == [("w", b"c")]


@pytest.mark.xfail(raises=AssertionError, strict=True, reason="only the form of a POST is compared field by field")
@pytest.mark.parametrize("method", ["PUT", "PATCH"])
def test_a_repeated_form_may_have_another_boundary(method):
    client = Client(headers={"X-Api-Key": "ann", "Idempotency-Key": "k"})

    def send(boundary):
        body = encode_multipart(boundary, {"word": "w"})
        return client.generic(method, "/create/", body, f"multipart/form-data; boundary={boundary}").status_code

    assert (send("first"), send("second"), len(RUNS)) == (200, 200, 1)


def test_a_repeat_of_a_streaming_or_large_response_gets_no_body(monkeypatch):
    assert post("/stream/").getvalue() == b"1"
    again = post("/stream/")
    assert (again.status_code, again.content, again["Idempotency-Body-Omitted"]) == (200, b"", "true")
    monkeypatch.setattr(IdempotencyMiddleware, "max_body_bytes", 3)
    post(key="l")
    assert post(key="l")["Idempotency-Body-Omitted"] == "true"
    assert Item.objects.count() == 2


def test_a_repeat_of_a_compressed_response_can_be_decoded():
    post("/compressed/", headers={"Accept-Encoding": "gzip"})
    again = post("/compressed/", headers={"Accept-Encoding": "gzip"})
    assert (is_replayed(again), again.get("Content-Encoding")) == (True, "gzip")
    assert gzip.decompress(again.content) == b"tea" * 1000


def test_an_omitted_body_has_no_encoding(monkeypatch):
    monkeypatch.setattr(IdempotencyMiddleware, "max_body_bytes", 3)
    post("/compressed/", headers={"Accept-Encoding": "gzip"})
    again = post("/compressed/", headers={"Accept-Encoding": "gzip"})
    assert (again.content, again.get("Content-Encoding")) == (b"", None)


def test_a_repeat_of_an_empty_response_is_empty():
    post("/empty/")
    again = post("/empty/")
    assert (again.status_code, "Content-Type" in again.headers, is_replayed(again)) == (204, False, True)


class UsedMeanwhile:
    """Replaces idempotent(). Another request with the same key has committed first."""

    is_repeat, result = False, None

    def __init__(self, key, **options):
        """The same arguments as idempotent()."""

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.is_repeat = True
        self.result = {"status": 200, "headers": {}, "body": b"the first one's"}


def shop(request):
    """Changes the session. With `?reads` it reads the session first."""
    if "reads" in request.GET:
        assert request.session.get("cart") == ["before"]
    request.session.setdefault("cart", []).append("mine")
    request.session["seen"] = True
    if "cycles" in request.GET:
        request.session.cycle_key()
    return HttpResponse("mine")


@pytest.mark.parametrize("query", ["", "?reads", "?cycles"])
def test_a_request_whose_key_was_used_meanwhile_does_not_change_its_session(monkeypatch, query):
    """The view's transaction was rolled back, so that its changes of the session must not be saved either."""
    sessions = {
        "MIDDLEWARE": [
            "django.contrib.sessions.middleware.SessionMiddleware",
            "raftlog.middleware.IdempotencyMiddleware",
        ],
        "SESSION_ENGINE": "django.contrib.sessions.backends.cache",
        "CACHES": {"default": {"BACKEND": "django.core.cache.backends.locmem.LocMemCache", "LOCATION": query}},
    }
    with override_settings(**sessions):
        client = Client()
        stored = client.session
        stored["cart"] = ["before"]
        stored.save()
        client.cookies["sessionid"] = stored.session_key
        with monkeypatch.context() as patched:
            patched.setattr(module, "idempotent", UsedMeanwhile)
            response = client.post(f"/shop/{query}", headers={"Idempotency-Key": "k"})
        assert response.content == b"the first one's"
        assert "sessionid" not in response.cookies
        found = type(stored)(stored.session_key)
        if query != "?cycles":  # cycle_key() deletes the session from the cache, and no rollback brings it back
            assert dict(found.items()) == {"cart": ["before"]}
        assert client.post("/shop/", headers={"Idempotency-Key": "l"}).content == b"mine"
        assert "seen" in type(stored)(client.cookies["sessionid"].value)


with_sessions = override_settings(
    MIDDLEWARE=[
        "django.contrib.sessions.middleware.SessionMiddleware",
        "django.contrib.auth.middleware.AuthenticationMiddleware",
        "raftlog.middleware.IdempotencyMiddleware",
    ],
    SESSION_ENGINE="django.contrib.sessions.backends.cache",
    CACHES={"default": {"BACKEND": "django.core.cache.backends.locmem.LocMemCache"}},
)


@pytest.mark.parametrize("method", ["cycle_key", "flush"])
@with_sessions
def test_a_view_that_ends_a_guests_session_runs_once(method):
    """The first response is lost, so the repeat has the old cookie."""
    ann, bob = Client().session.session_key, Client().session.session_key
    responses = [
        post(f"/guest/{method}/", headers={"X-Api-Key": "", "Cookie": f"sessionid={session_key}"})
        for session_key in (ann, ann, bob)
    ]
    assert [response.json()["made"] for response in responses] == [1, 1, 2]


@pytest.mark.parametrize("placeholder", ["null", "deleted", "undefined"])
@with_sessions
def test_clients_with_the_same_placeholder_for_a_session_do_not_share_responses(placeholder):
    responses = [
        post(headers={"X-Api-Key": "", "Cookie": f"sessionid={placeholder}; csrftoken={secret}"})
        for secret in ("ann", "ann", "bob")
    ]
    assert [response.json()["made"] for response in responses] == [1, 1, 2]


@with_sessions
def test_a_repeat_with_the_old_cookie_does_not_get_the_new_session():
    headers = {"Cookie": f"sessionid={Client().session.session_key}"}
    assert post("/guest/cycle_key/", headers=headers).cookies["sessionid"].value
    again = post("/guest/cycle_key/", headers=headers)
    assert is_replayed(again)
    assert not any(cookie.value for cookie in again.cookies.values())


@with_sessions
def test_a_client_whose_session_has_expired_can_repeat_after_a_503():
    client = Client(headers={"X-Api-Key": "ann", "Idempotency-Key": "k"})
    client.session.delete()
    answer_commits_with(TransactionOutcomeUnknown("no answer", "id"))
    statuses = [client.post("/create/", {}, "application/json").status_code for _ in range(2)]
    assert (statuses, Item.objects.count()) == ([503, 200], 1)
    assert not client.cookies["sessionid"].value


@with_sessions
def test_a_client_whose_session_has_expired_can_repeat_a_view_that_failed_after_its_commands():
    client = Client(raise_request_exception=False, headers={"X-Api-Key": "ann", "Idempotency-Key": "k"})
    client.session.delete()
    with Inline("default"):
        statuses = [client.post("/propose/?fail", {}, "application/json").status_code for _ in range(2)]
    assert (statuses, [item.stock for item in Item.objects.all()]) == ([500, 200], [7])


# Conflicts


class AnsweringLog(InlineLog):
    """A log whose commits give the listed answers, one after the other."""

    def __init__(self, *answers):
        super().__init__()
        self.answers = list(answers)

    def commit(self, write_set, body, applier=None, lock=None):
        answer = self.answers.pop(0) if self.answers else None
        if isinstance(answer, Exception):
            if isinstance(answer, TransactionOutcomeUnknown):
                super().commit(write_set, body, applier, lock)
            raise answer
        return answer or super().commit(write_set, body, applier, lock)


def answer_commits_with(*answers):
    connection.ensure_connection()
    connection.local_transaction.log = AnsweringLog(*answers)


def test_a_request_that_conflicts_is_retried():
    answer_commits_with(ApplyResult(ApplyStatus.CONFLICT, "a conflict that the test made"))
    assert post().content == b'{"made": 1}'
    assert len(RUNS) == 2
    assert is_replayed(post())


@override_settings(MIDDLEWARE=MIDDLEWARE[1:])
def test_a_conflict_without_retry_conflicts_gets_500():
    answer_commits_with(ApplyResult(ApplyStatus.CONFLICT, "a conflict that the test made"))
    assert post().status_code == 500
    assert not is_replayed(post())


def test_a_response_is_recorded_under_atomic_requests(monkeypatch):
    monkeypatch.setitem(connection.settings_dict, "ATOMIC_REQUESTS", True)
    answer_commits_with(ApplyResult(ApplyStatus.CONFLICT, "a conflict that the test made"))
    assert post("/create/").content == b'{"made": 1}'
    assert is_replayed(post("/create/"))
    assert post("/fail/", key="l").status_code == 500
    assert Item.objects.count() == 1


def test_a_request_with_an_unknown_outcome_gets_503_and_can_be_repeated():
    answer_commits_with(TransactionOutcomeUnknown("no answer", "id"))
    response = post()
    assert (response.status_code, response["Retry-After"]) == (503, "1")
    assert is_replayed(post())
    assert Item.objects.count() == 1


def test_a_refusal_after_the_commit_does_not_say_that_nothing_was_changed():
    response = post("/fail_after_commit/")
    assert (response.status_code, Item.objects.count()) == (503, 1)
    assert response.json()["title"] == "The outcome of your request is unknown"
    assert is_replayed(post("/fail_after_commit/"))


def test_a_request_whose_key_is_in_use_waits_and_then_gets_409(monkeypatch):
    monkeypatch.setattr(IdempotencyMiddleware, "timeout", 0.05)
    name = IdempotencyName("user 1", "k")
    with module._running.alone(name, 0):
        response = post(user=1)
        assert (response.status_code, response["Retry-After"]) == (409, "1")
        assert post(key="other", user=1).status_code == 200
    monkeypatch.setattr(IdempotencyMiddleware, "timeout", 10)
    entered = threading.Event()

    def hold():
        with module._running.alone(name, 0):
            entered.set()
            threading.Event().wait(0.1)

    holder = threading.Thread(target=hold)
    holder.start()
    assert entered.wait(10)
    assert post(user=1).status_code == 200
    holder.join()


# Views that propose


def test_the_commands_of_a_repeated_view_are_applied_once():
    with Inline("default") as inline:
        assert post("/propose/?fail").status_code == 500
        again = post("/propose/?fail")
        assert (again.json(), is_replayed(again)) == ([1, 7], False)
        assert is_replayed(post("/propose/?fail"))
        assert [entry.result for entry in inline.entries] == [1, 7, 1, 7]
    assert RUNS == ["run", "run"]
    assert Item.objects.get().stock == 7


@pytest.mark.parametrize("waits_in", ["raftlog.commands.idempotency_table.claim", f"{__name__}.add"])
def test_a_request_that_times_out_on_the_write_lock_is_told_to_retry(waits_in):
    with patch(waits_in, side_effect=DatabaseLocked("database is locked")):
        response = post("/create/")
    assert (response.status_code, response["Retry-After"]) == (503, "1")
    assert post("/create/").json() == {"made": 1}


def test_overlapping_runs_of_a_view_give_one_response():
    with Inline("default"):
        assert post("/overlap/").content == RUNS[1].content == post("/overlap/").content == b"second"


def test_a_repeat_does_not_report_a_refusal_that_the_first_run_has_caused():
    with Inline("default"):
        assert post("/overlap/?checks").content == post("/overlap/?checks").content == b"first"
    assert (RUNS[1].status_code, RUNS[1]["Retry-After"]) == (409, "1")


@pytest.mark.parametrize("atomic_requests", [False, True])
def test_the_decorator_needs_an_alias_only_under_atomic_requests(monkeypatch, atomic_requests):
    replicated = SimpleNamespace(settings_dict={"ATOMIC_REQUESTS": atomic_requests})
    monkeypatch.setattr(module, "connections", {"replicated": replicated})
    monkeypatch.setattr(module, "propose", SimpleNamespace(limits=lambda: SimpleNamespace(alias="replicated")))
    assert module.is_atomic(RequestFactory().post("/propose/")) == atomic_requests
    assert module.is_atomic(RequestFactory().post("/create/"))


def test_a_long_key_is_shortened_for_the_commands():
    with Inline("default"):
        assert post("/propose/", key="x" * 200).json() == [1, 7]
    assert max(map(len, IdempotencyKey.objects.values_list("key", flat=True))) == 200


def test_a_view_whose_command_was_not_proposed_can_be_repeated():
    with Inline("default") as inline:
        inline.fail_next(NoLeader)
        assert post("/propose/").status_code in (500, 503)
        assert post("/propose/").status_code == 200


def test_a_proposal_inside_a_transaction_names_non_atomic_requests():
    with pytest.raises(raftlog.exceptions.InsideTransaction, match="non_atomic_requests"), transaction.atomic():
        refuse_inside_transaction("default", "x")


def test_a_subclass_can_choose_the_scope():
    class Own(IdempotencyMiddleware):
        def scope(self, request):
            return "all"

    request = RequestFactory().post("/create/", headers={"Idempotency-Key": "k"})
    Own(lambda request: HttpResponse("a"))(request)
    assert IdempotencyKey.objects.get().scope == "all"


def test_a_view_that_takes_a_lock_can_be_retried():
    """A lock's answer is true only for a moment. The repeated view asks for the lock again, and gets a new answer."""
    with connection.schema_editor() as editor:
        for model in apps.get_app_config("raftlog_locks").get_models():
            editor.create_model(model)
    with Inline("default"):
        assert post("/propose_under_lock/?fail").status_code == 500
        again = post("/propose_under_lock/?fail")
        assert again.status_code == 200
        added, left, token = again.json()
        assert (left, token > added) == (7, True)
        assert is_replayed(post("/propose_under_lock/?fail"))
    assert Item.objects.get().stock == 7
    assert Claim.objects.count() == 0


def test_the_writes_of_a_view_that_raises_http404_are_rolled_back():
    assert post("/raise_404/").status_code == 404
    assert not Item.objects.exists()
    assert not is_replayed(post("/raise_404/"))


def test_a_forked_child_does_not_wait_for_requests_of_its_parent():
    name = IdempotencyName("address 127.0.0.1", "k")
    with module._running.alone(name, 0):
        child = os.fork()
        if not child:
            with module._running.alone(name, 0) as is_alone:
                os._exit(not is_alone)
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
