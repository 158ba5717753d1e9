"""One command for each name. Its first argument has that name, and its second says how the call ends."""

import raftlog

NOT_SECRET = ["title", "code", "authorization", "sessionid", "secretary", "fencing_token", "key", "pass_count"]
SECRET = ["password", "old_passphrase", "password_hint", "api_key_id", "access_token", "cookie", "client_secret"]


class Refused(Exception):
    def __init__(self, details):
        super().__init__(details)
        self.details = details


def end(ending):
    how, value = ending
    if how == "return":
        return value
    raise Refused(value) if how == "refuse" else RuntimeError(value)


def declare(name):
    scope = {"__name__": __name__, "end": end}
    exec(f"def take({name}, ending): return end(ending)", scope)
    return raftlog.command(name=f"random.{name}", raises=[Refused])(scope["take"])


COMMANDS = {name: declare(name) for name in NOT_SECRET + SECRET}
