"""A proposed call's secret arguments reach its function, and nothing that is stored (rule: encrypted calls)."""

import functools
import json
import sys
import uuid
from dataclasses import dataclass

import pytest
from django.core.exceptions import ValidationError
from django.views.decorators.debug import sensitive_variables

import raftlog
from raftlog.apply import features
from raftlog.apply.transactions.write_set import CallRecord, decode_outline
from raftlog.commands.failures import encode_failure
from raftlog.commands.idempotency import idempotency_table
from raftlog.commands.idempotency.idempotency_key import IdempotencyName
from raftlog.commands.running.stored_call import record_to_store
from raftlog.commands.values import codec
from raftlog.commands.values.encryption import decrypt
from raftlog.exceptions import CommandFailed, IdempotencyKeyReused
from raftlog.models import IdempotencyKey
from raftlog.operations.inspection.secrets import has_secret_name
from raftlog.raft.consensus.entries import HEADER_BYTES
from raftlog.raft.server.commands.calls import Call
from raftlog.raft.server.ports import APPLIED, FAILED

SECRET = "correct-horse-9"
LONG_SECRET = "".join(f"{number}-horse-staple-battery/" for number in range(500))
HIDDEN = "<not stored>"
FAILURE = encode_failure(ValueError())


@dataclass
class Login:
    name: str
    password: str


def login_with(**attributes):
    login = Login("ada", "")
    vars(login).update(attributes)
    return login


def sign_up(name: str, password: str) -> int:
    return len(password)


def logged(function):
    return functools.wraps(function)(lambda **arguments: function(**arguments))


@logged
@sensitive_variables("pin", "local")
def pay(card: str, pin: int) -> int:
    return pin % 10


def is_in_log(leader, value):
    return any(value in entry for entry in leader.worker.entries)


def stored_arguments(command, arguments, version=features.SUPPORTED, status=APPLIED):
    result = codec.encode(None) if status == APPLIED else FAILURE
    record = CallRecord(bytes(HEADER_BYTES), "any", codec.encode_command("any", arguments), status, result)
    return codec.decode_command(decrypt(record_to_store(record, command, version).body)).arguments


def stored_in_plain_text(command, arguments):
    return stored_arguments(command, arguments, features.ENCRYPTED_ARGUMENTS - 1)


def taking(declare, name):
    scope = {}
    exec(f"def function({name}): pass", {"__name__": __name__}, scope)
    return declare(scope["function"])


def test_the_function_gets_the_secret_and_the_log_does_not(leader, declare):
    assert declare(sign_up).propose("ada", SECRET) == len(SECRET)
    [call] = decode_outline(leader.worker.entries[-1]).group.calls
    assert codec.decode_command(decrypt(call.body)).arguments == {"name": "ada", "password": HIDDEN}


SECRET_NAMES = [
    "new_password2",
    "passwd",
    "Passphrase2",
    "client_secret",
    "apiKey",
    "access_token",
    "Cookie",
    "session_key",
    "credentials",
]


@pytest.mark.parametrize("name", SECRET_NAMES)
def test_an_argument_with_a_secret_name_is_dropped_only_if_it_is_a_text(declare, name):
    command = taking(declare, name)
    for text in (SECRET, SECRET.encode()):
        assert stored_arguments(command, {name: text}) == {name: HIDDEN}
    for other in (4711, uuid.uuid4(), None, True, "", ["a"], {"id": "a"}):
        assert stored_arguments(command, {name: other}) == {name: other}


@pytest.mark.parametrize("name", ["authorization", "sessionid", "fencing_token", "secretary", "passenger", "key"])
def test_a_name_that_only_hides_a_value_on_display_drops_nothing(declare, name):
    for stored in (stored_arguments, stored_in_plain_text):
        assert stored(taking(declare, name), {name: SECRET}) == {name: SECRET}
        assert stored(declare(sign_up), {"name": [{name: SECRET}, ("password", SECRET)]}) == {
            "name": [{name: SECRET}, ("password", SECRET)]
        }


@pytest.mark.parametrize("key", ["password", "old_Password", "passphrase"])
@pytest.mark.parametrize("value", [SECRET, [SECRET]], ids=["text", "list"])
def test_a_password_is_dropped_at_any_depth(declare, key, value):
    given = {"name": [{key: value, "other": 1}], "password": None}
    assert stored_arguments(declare(sign_up), given) == {"name": [{key: HIDDEN, "other": 1}], "password": None}


def test_only_the_texts_under_a_passwords_key_are_dropped(declare):
    def given(text):
        return {"name": {"reset_password": {"user_id": 7, "notify": True, "new": text, "tries": [2, text]}}}

    assert stored_arguments(declare(sign_up), given(SECRET)) == given(HIDDEN)


def test_other_keys_keep_their_values(declare):
    given = {"name": {"The Secret Garden": 3, "token": SECRET, "password_hint": "horse", "password": 8}}
    assert stored_arguments(declare(sign_up), given) == given


@pytest.mark.parametrize("name", [*SECRET_NAMES, "private-key"])
def test_in_plain_text_every_secret_name_counts_at_any_depth(declare, name):
    given = {"name": [{name: SECRET, "other": 1}], "password": 1234}
    assert stored_in_plain_text(declare(sign_up), given) == {"name": [{name: HIDDEN, "other": 1}], "password": HIDDEN}


@pytest.mark.parametrize("as_given", [str, str.encode], ids=["text", "bytes"])
@pytest.mark.parametrize(("stored", "key"), [(stored_arguments, "password"), (stored_in_plain_text, "access_token")])
def test_a_name_is_recognized_inside_json(declare, as_given, stored, key):
    def body(secret):
        return {"name": as_given(json.dumps({"event": "\ud800", "users": [json.dumps({key: secret})]}))}

    assert stored(declare(sign_up), body(SECRET)) == body(HIDDEN)


@pytest.mark.parametrize("depth", [1_500, 400_000])
def test_a_password_is_dropped_from_json_of_any_depth(declare, depth):
    text = "[" * depth + json.dumps({"password": SECRET}) + "]" * depth
    assert stored_arguments(declare(sign_up), {"name": text})["name"] in (text.replace(SECRET, HIDDEN), HIDDEN)


def test_a_call_is_recorded_if_its_arguments_cannot_be_encoded_again(declare):
    nested = functools.reduce(lambda inner, _: [inner], range(300), [])
    record = CallRecord(b"", "any", codec.encode_command("any", {"name": nested, "password": SECRET}), APPLIED, b"")

    def from_deeper_stack(depth):
        return from_deeper_stack(depth - 1) if depth else record_to_store(record, declare(sign_up), features.SUPPORTED)

    stored = from_deeper_stack(sys.getrecursionlimit() - 400)
    assert codec.decode_command(decrypt(stored.body)).arguments == {"name": HIDDEN, "password": HIDDEN}


@pytest.mark.parametrize("text", ['{"token":17}', '{ "note":"my password" }', "[password", b"{token\xff"], ids=repr)
def test_a_text_without_a_secret_in_json_is_stored_as_it_is(declare, text):
    assert stored_arguments(declare(sign_up), {"name": text}) == {"name": text}


@pytest.mark.parametrize(
    "value",
    [SECRET.encode(), uuid.uuid4(), [SECRET], {"id": 3, "value": SECRET}],
    ids=lambda value: type(value).__name__,
)
def test_in_plain_text_a_token_is_recognized_in_any_form(declare, value):
    assert stored_in_plain_text(declare(sign_up), {"name": {"tokens": value}}) == {"name": {"tokens": HIDDEN}}


@pytest.mark.parametrize("value", [17, {"input": 5, "output": 7}, "", []], ids=repr)
def test_a_token_without_a_text_is_stored(declare, value):
    assert stored_in_plain_text(declare(sign_up), {"name": {"token": value}}) == {"name": {"token": value}}


def test_marked_variables_count_before_the_first_call(declare):
    marked, all_marked = declare(pay), declare(sensitive_variables()(lambda card, pin: None))
    assert stored_arguments(marked, {"card": "visa", "pin": 1234}) == {"card": "visa", "pin": HIDDEN}
    assert stored_arguments(all_marked, {"card": "visa", "pin": 1234}) == {"card": HIDDEN, "pin": HIDDEN}
    assert has_secret_name(marked.name, "pin")  # of a scheduled call, which is stored


def test_an_argument_that_only_the_callers_release_knows_is_not_stored(leader, declare):
    assert stored_arguments(None, {"pin": 1234}) == {"pin": HIDDEN}
    assert stored_arguments(declare(sign_up), {"pin": 1234}, status=FAILED) == {"pin": HIDDEN}


@pytest.mark.parametrize(
    ("make", "kind"),
    [
        (lambda password: RuntimeError(f"{password!r} is weak"), CommandFailed),
        (lambda password: KeyError(password), KeyError),
        (lambda password: KeyError(Login("ada", password)), KeyError),
        (lambda password: ValidationError("%(value)s is weak", params={"value": password}), ValidationError),
    ],
)
def test_a_failure_that_quotes_the_secret_reaches_only_its_caller(leader, declare, make, kind):
    def refuse(password: str) -> None:
        raise make(password)

    with pytest.raises(kind, match=SECRET):
        declare(refuse, raises=[KeyError, ValidationError]).propose(SECRET)
    assert not is_in_log(leader, SECRET.encode())


@pytest.mark.parametrize(
    ("secret", "make"),
    [
        ("swordfish", lambda secret: RuntimeError(f"Wrong: {secret}.")),
        ("horse%staple", lambda secret: ValidationError("%(value)s is weak", params={"value": secret})),
        (LONG_SECRET, lambda secret: RuntimeError(f"cannot read {secret}")),
        (LONG_SECRET, lambda secret: RuntimeError(f"Failing row contains ({secret[:64]}...)")),
        ("horse-1\nstaple-2", lambda secret: ExceptionGroup("both", [RuntimeError(secret)])),
        (SECRET, lambda secret: KeyError(login_with(tried=[secret]))),
    ],
    ids=["word", "percent", "cut by raftlog", "cut by the database", "indented", "attribute"],
)
def test_a_failure_does_not_quote_the_secret_in_another_form(leader, declare, secret, make):
    def refuse(private_key: str) -> None:
        raise make(private_key)

    with pytest.raises((CommandFailed, KeyError, ValidationError)):
        declare(refuse, raises=[KeyError, ValidationError]).propose(secret)
    assert not any(is_in_log(leader, part) for part in (b"swordfish", b"horse", b"staple"))


def test_a_failure_with_a_secret_number_is_encrypted(leader, declare):
    @sensitive_variables("pin")
    def refuse(pin: int, attempts: int) -> None:
        raise KeyError(pin, attempts)

    with pytest.raises(KeyError) as raised:
        declare(refuse, raises=[KeyError]).propose(471_147_114_711, 3)
    assert raised.value.args == (471_147_114_711, 3)
    assert not is_in_log(leader, codec.encode(471_147_114_711))


@pytest.mark.parametrize("secret", ["password", "password1", "weak"])
def test_a_secret_does_not_rename_the_field_or_the_code_of_an_error(leader, declare, secret):
    def refuse(password: str) -> None:
        raise ValidationError({name: ValidationError("No.", code="weak") for name in ("password", "password1")})

    with pytest.raises(ValidationError) as raised:
        declare(refuse, raises=[ValidationError]).propose(secret)
    codes = {name: error.code for name, (error,) in raised.value.error_dict.items()}
    assert codes == {"password": "weak", "password1": "weak"}


def test_the_history_has_a_placeholder_beside_the_other_arguments(project_database, raft_inline, declare):
    def join(login: Login, friend: Login | None, tags: tuple[str, ...]) -> None:
        pass

    declare(join).propose(Login("ada", SECRET), None, ("new",))
    declare(pay).propose("visa", 1234)
    assert [call.arguments for call in raftlog.history()] == [
        {"login": {"name": "ada", "password": HIDDEN}, "friend": None, "tags": ("new",)},
        {"card": "visa", "pin": HIDDEN},
    ]


def plain_digest(command, password):
    return codec.digest(("command", command.name, {"name": "ada", "password": password}))


def test_a_key_tells_secrets_apart_without_a_digest_that_confirms_a_guess(leader, declare):
    command = declare(sign_up)
    keyed = command.using(idempotency_key="k")
    assert [keyed.propose("ada", SECRET), keyed.propose("ada", SECRET)] == [len(SECRET)] * 2
    with pytest.raises(IdempotencyKeyReused):
        keyed.propose("ada", "another")
    assert not any(is_in_log(leader, plain_digest(command, each)) for each in (SECRET, "another"))


def test_a_key_with_the_plain_digest_of_the_first_release_matches(leader, declare):
    command = declare(sign_up)
    row = idempotency_table.row_id("", "k")
    IdempotencyKey.objects.create(
        pk=row, digest=plain_digest(command, SECRET), expires_at=2**62, result=codec.encode(7)
    )
    assert command.using(idempotency_key="k").propose("ada", SECRET) == 7


def test_a_transactions_key_is_signed_and_outlasts_a_rotation(leader, settings):
    def repeats():
        with raftlog.idempotent("k", request_fingerprint=f"name=ada&password={SECRET}") as request:
            return request.is_repeat

    settings.RAFTLOG = {"SECRET_KEYS": ["old" * 8]}
    assert not repeats()
    settings.RAFTLOG = {"SECRET_KEYS": ["new" * 8], "RETIRED_SECRET_KEYS": ["old" * 8]}
    assert repeats()
    guess = IdempotencyName("", "k").asking("transaction", f"name=ada&password={SECRET}")
    assert bytes(IdempotencyKey.objects.get().digest) != guess.digest


def test_the_mark_of_a_suspect_call_does_not_depend_on_its_arguments(caller, declare):
    payload = caller.call(declare(sign_up), name="ada", password=SECRET)
    assert Call(payload).digest == Call(payload[:HEADER_BYTES]).digest
