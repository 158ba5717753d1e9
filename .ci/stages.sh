# What .ci/run and .ci/long share. A stage is a function stage_NAME, with underscores for the name's hyphens.
set -uo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.." || exit
export CI=true                 # a test that lacks a server or a program fails instead of being skipped
unset PYTHONDONTWRITEBYTECODE  # or each of hundreds of processes would compile all modules again

# Run every stage, also after one has failed, and print their times. Fails if any of them did.
run_stages() {
    local name began code failed=0 summary=""
    for name in "$@"; do
        printf '\n=== %s\n' "$name"
        began=$SECONDS
        (set -e; scratch=$(mktemp -d) servers=(); trap clean_up EXIT; chmod a+rx "$scratch"; "stage_${name//-/_}")
        code=$?
        ((code == 0)) || failed=1
        summary+=$(printf '\n%-14s %5d s  %s' "$name" $((SECONDS - began)) "$( ((code)) && echo FAILED || echo passed)")
    done
    printf '\n=== Stages%s\n%-14s %5d s\n' "$summary" total $SECONDS
    return $failed
}

clean_up() {
    for server in "${servers[@]}"; do
        as_owner "$(<"$server.programs")/pg_ctl" stop --silent --mode immediate --pgdata "$server" || true
    done
    rm -rf --one-file-system "$scratch"
}

# Print the command that follows <!-- NAME-command --> in README, so that CI runs exactly what a user would paste.
readme_command() {
    sed -n "/<!-- $1-command -->/,/\`\`\`$/p" README.md | sed -n '/^```sh$/,/^```$/p' | sed '1d;$d' | grep .
}

apt_install() {
    apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "$@" >/dev/null
}

# Install the development environment, and those of these Debian packages that are missing (see tests/services.py).
install() {
    [ -x .venv/bin/uv ] || { python3 -m venv .venv && .venv/bin/pip install -q uv; }
    .venv/bin/uv pip install -q -p .venv -e . --group dev
    local missing
    missing=$(.venv/bin/python -m tests.services "$@")
    [ -z "$missing" ] || apt_install $missing
}

tests() {  # number of workers, arguments of pytest
    "${VIRTUAL_ENV:-.venv}/bin/python" -m pytest -q --durations 5 --dist loadfile -n "$@"
}

as_owner() {  # PostgreSQL refuses to run as root
    if ((EUID)); then "$@"; else (cd / && runuser -u postgres -- "$@"); fi
}

# Start a server for this stage, and export PGHOST, PGPORT and PGUSER. Its data need not survive a crash, and without
# fsync the tests take less than half the time. The argument is the directory of its programs (default: Debian's).
start_postgresql() {
    local programs=${1:-$(printf '%s\n' /usr/lib/postgresql/*/bin | sort -V | tail -n 1)} server
    server=$(mktemp -d -p "$scratch")
    echo "$programs" >"$server.programs"
    ((EUID)) || chown postgres "$server"
    PGPORT=$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
    export PGHOST=127.0.0.1 PGPORT PGUSER=postgres
    as_owner "$programs/initdb" --no-sync --auth trust --username postgres --encoding UTF8 "$server" >/dev/null
    servers+=("$server")
    as_owner "$programs/pg_ctl" start --silent --pgdata "$server" --log "$server/log" \
        --options "-p $PGPORT -k $server -c fsync=off -c full_page_writes=off -c max_prepared_transactions=100 -c max_connections=200"
    "$programs/createdb" test
}
unset VIRTUAL_ENV
