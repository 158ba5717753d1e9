# What .ci/run and .ci/long share. Each runs parts. A part is a function part_NAME, with underscores for the name's hyphens.
set -uo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.." || exit
export CI=true                 # a test that lacks a server or a program fails instead of being skipped, and so does any warning
unset PYTHONDONTWRITEBYTECODE  # or each of hundreds of processes would compile all modules again
venv=.ci/.venv                 # the parts' environment. README's command makes its own
records=""                     # the directory in which a part that has passed leaves a file, if any
is_resuming=false              # whether to skip the parts that have such a file

# The program itself, because a shim such as pyenv's may choose another version in another directory.
python=$(python3 -c 'import sys; print(sys.executable) if sys.version_info >= (3, 15) else sys.exit(1)') ||
    { echo "python3 is $(python3 --version): put Python 3.15 or newer first on the PATH" >&2; exit 1; }

# Run every part, also after one has failed, and print their times. Fails if any of them did.
run_parts() {
    local name began code result failed=0 summary=""
    for name in "$@"; do
        if $is_resuming && [ -e "$records/$name" ]; then
            summary+=$(printf '\n%-14s %7s  %s' "$name" "" "passed earlier")
            continue
        fi
        printf '\n=== %s\n' "$name"
        began=$SECONDS
        (set -e; scratch=$(mktemp -d) servers=(); trap clean_up EXIT; chmod a+rx "$scratch"; "part_${name//-/_}")
        code=$?
        case $code in
            0) result=passed ;;
            *) result=FAILED failed=1 ;;
        esac
        record_result "$name" "$result"
        summary+=$(printf '\n%-14s %5d s  %s' "$name" $((SECONDS - began)) "$result")
    done
    printf '\n=== Parts%s\n%-14s %5d s\n' "$summary" total $SECONDS
    return $failed
}

# Print the commit that is checked out, or nothing if the working tree differs from it.
clean_commit() {
    [ -n "$(git status --porcelain)" ] || git rev-parse HEAD
}

record_result() {  # part, result
    [ -n "$records" ] || return 0
    rm -f "$records/$1"
    if [ "$2" = passed ] && [ "$(clean_commit)" = "$(basename "$records")" ]; then
        mkdir -p "$records" && touch "$records/$1"
    fi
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

# Replace this shell with one of README's commands as written, in a fresh copy of the working tree. The arguments are
# the command's name and the program of `python3`.
exec_readme_command() {
    local command directory=$scratch/readme-$1
    command=$(readme_command "$1")
    mkdir -p "$directory/python" "$directory/copy"
    printf '#!/bin/sh\nexec %q "$@"\n' "$2" >"$directory/python/python3" && chmod +x "$directory/python/python3"
    git ls-files -z --cached --others --exclude-standard |
        tar --create --null --files-from - --ignore-failed-read | tar --extract --directory "$directory/copy"
    cd "$directory/copy"
    "$2" --version
    PATH=$directory/python:$PATH exec bash -euxo pipefail -c "$command"
}

run_readme_tests() {  # the program of `python3`
    (exec_readme_command test "$1")
}

# Start README's demo with this command, which must replace its shell. Then load its page, stop it and check its verdict.
check_demo() {
    local address began=$SECONDS
    "$@" &>"$scratch/demo.log" &
    demo=$!
    trap 'kill "$demo" 2>/dev/null && wait "$demo" || true; cat "$scratch/demo.log"; clean_up' EXIT
    until address=$(grep -oP '^Open \Khttp\S+' "$scratch/demo.log"); do
        kill -0 "$demo"
        ((SECONDS - began < 600)) || { echo "The demo did not start within 600 s"; exit 1; }
        sleep 1
    done
    echo "README's demo was ready after $((SECONDS - began)) s"
    python3 -c 'import sys, urllib.request; assert b"room.js" in urllib.request.urlopen(sys.argv[1]).read()' "$address"
    kill "$demo"
    wait "$demo"
    grep -q '^OK: all databases equal' "$scratch/demo.log"
}

apt_install() {
    apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "$@" >/dev/null
}

# Install the development environment, and those of these Debian packages that are missing (see tests/services.py).
install() {
    if [ ! -x $venv/bin/uv ]; then
        "$python" -m venv $venv && $venv/bin/pip install -q uv
    fi
    $venv/bin/python --version
    $venv/bin/uv pip install -q -p $venv -e . --group dev --constraints .ci/constraints.txt
    local missing
    missing=$($venv/bin/python -m tests.services "$@")
    [ -z "$missing" ] || apt_install $missing
}

tests() {  # number of workers, arguments of pytest
    "${VIRTUAL_ENV:-$venv}/bin/python" -m pytest -q --durations 5 --dist loadfile -n "$@"
}

as_owner() {  # PostgreSQL refuses to run as root
    if ((EUID)); then "$@"; else (cd / && runuser -u postgres -- "$@"); fi
}

# Start a server for this part, and export PGHOST, PGPORT and PGUSER. Its data need not survive a crash, and without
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
