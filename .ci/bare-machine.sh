# The part bare-machine of .ci/long: README's two commands, each in a fresh clone of HEAD, as a user who is not root, in
# a minimal Debian that has only Python.
((EUID == 0)) || { echo "This part needs root, for debootstrap and chroot"; exit 1; }
command -v micromamba >/dev/null || { echo "This part needs micromamba for Python 3.15: install it"; exit 1; }
root=$scratch/root
debootstrap --variant=minbase --include=ca-certificates "${DEBIAN_SUITE:-bookworm}" "$root" \
    "${DEBIAN_MIRROR:-https://deb.debian.org/debian}" >"$scratch/debootstrap.log" || { tail "$scratch/debootstrap.log"; exit 1; }
micromamba create --yes --quiet --prefix "$root/opt/python" --relocate-prefix /opt/python --always-copy \
    --override-channels --channel conda-forge python=3.15
chroot "$root" useradd --create-home --uid 2000 newcomer

# The root reaches the package index as this machine does.
certificates=/etc/ssl/certs/ca-certificates.crt
cp -L "${SSL_CERT_FILE:-$certificates}" "$root$certificates"
cp -L /etc/hosts "$root/etc/hosts"
mapfile -t network < <(env | grep -iE '^(PIP_INDEX_URL|UV_DEFAULT_INDEX|(https?|no)_proxy)=')

# Replaces the shell that calls it. The mounts are private, and end with the command's last process.
run_in_fresh_clone() {
    local command
    command=$(readme_command "$1")
    git clone --quiet --no-hardlinks . "$root/home/newcomer/$1"
    chown -R 2000:2000 "$root/home/newcomer/$1"
    exec unshare --mount sh -c 'mount -t proc proc "$0/proc" && mount --rbind /dev "$0/dev" && exec "$@"' "$root" \
        chroot --userspec 2000:2000 "$root" env --ignore-environment --chdir "/home/newcomer/$1" HOME=/home/newcomer \
        PATH=/opt/python/bin:/usr/bin:/bin LANG=C.UTF-8 PYTHONUNBUFFERED=1 SSL_CERT_FILE=$certificates "${network[@]}" bash -xc "$command"
}

began=$SECONDS
(run_in_fresh_clone test)
echo "README's test command took $((SECONDS - began)) s"

check_demo run_in_fresh_clone demo
