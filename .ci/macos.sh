# The part macos of .ci/long: README's two commands in an imitation of macOS (tests/platforms/imitation.py).

# README's `python3` only creates .venv. This one also makes each process of that environment load the imitation.
cat >"$scratch/macos-python" <<END
#!/bin/sh -e
"$python" "\$@"
if [ -d .venv ]; then
    packages=\$(echo .venv/lib/*/site-packages)
    cp tests/platforms/imitation.py "\$packages"
    echo 'import imitation, os; hasattr(os, "fdatasync") and imitation.imitate_macos()' >"\$packages/imitation.pth"
    .venv/bin/python -c 'from fcntl import F_FULLFSYNC'  # Python only prints the error of a .pth file
fi
END
chmod +x "$scratch/macos-python"

# The defaults of a terminal there: 256 open files, and a temporary directory whose real path has 56 bytes.
ulimit -Sn 256
export TMPDIR=$scratch/T
while ((${#TMPDIR} < 56)); do TMPDIR+=x; done
mkdir "$TMPDIR"

run_readme_tests "$scratch/macos-python"
PYTHONUNBUFFERED=1 check_demo exec_readme_command demo "$scratch/macos-python"
