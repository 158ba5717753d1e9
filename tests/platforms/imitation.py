"""Makes a Python process on Linux lack what macOS or Windows lacks. This proves nothing about their kernels.

`.ci/long macos` copies this file into an environment, where a .pth file calls imitate_macos() at the
start of each process. The file therefore imports only the standard library.
"""

import builtins
import ctypes
import errno
import fcntl
import multiprocessing.context
import os
import select
import signal
import socket
import sys
import time
from types import ModuleType

OWN_PACKAGES = ("raftlog", "tests", "demo_site", "benchmarks")
ONLY_ON_LINUX = {
    os: "memfd_create fdatasync posix_fallocate posix_fadvise sched_getaffinity sched_setaffinity pidfd_open pipe2 "
    "eventfd O_TMPFILE O_DIRECT",
    socket: "SO_PEERCRED MSG_CMSG_CLOEXEC TCP_KEEPIDLE TCP_USER_TIMEOUT",
    time: "CLOCK_BOOTTIME pthread_getcpuclockid",
    select: "epoll",
}
LINUX_SYMBOLS = ("prctl", "gnu_get_libc_version", "mallopt", "clock_getcpuclockid", "unshare", "setns")
ONLY_ON_UNIX = {
    os: "fork register_at_fork pread pwrite getuid geteuid chown fchown killpg setsid O_CLOEXEC O_NOFOLLOW O_DIRECTORY",
    time: "clock_gettime CLOCK_MONOTONIC",
    socket: "AF_UNIX MSG_DONTWAIT SCM_RIGHTS CMSG_SPACE send_fds recv_fds",
    signal: "SIGKILL SIGHUP SIGXCPU SIGUSR1 SIGUSR2 SIGSTOP SIGCONT SIGCHLD pthread_sigmask",
}
UNIX_MODULES = ("fcntl", "resource", "pwd", "grp", "termios")
MACOS_SOCKET_PATH_BYTES = 103
F_FULLFSYNC = 51


def imitate_macos():
    _leave_linux("darwin")
    multiprocessing.context._default_context._default_context = multiprocessing.get_context("spawn")
    _restrict_addresses()
    real_fcntl = fcntl.fcntl

    def control(descriptor, command, *arguments):
        return os.fsync(descriptor) if command == F_FULLFSYNC else real_fcntl(descriptor, command, *arguments)

    fcntl.F_FULLFSYNC, fcntl.fcntl = F_FULLFSYNC, control


def imitate_windows():
    _leave_linux("win32")
    for module, names in ONLY_ON_UNIX.items():
        _hide_from_own_code(module, set(names.split()))
    real_import = builtins.__import__

    def import_module(name, *arguments, **options):
        if name in UNIX_MODULES and _is_called_by_own_code():
            raise ModuleNotFoundError(f"No module named {name!r}", name=name)
        return real_import(name, *arguments, **options)

    builtins.__import__ = import_module


def _is_called_by_own_code(get_frame=sys._getframe):
    """The standard library and other packages must still see Linux, on which they really run."""
    caller = get_frame(1).f_back
    return caller is not None and caller.f_globals.get("__name__", "").partition(".")[0] in OWN_PACKAGES


def _leave_linux(platform):
    class System(ModuleType):
        def __getattribute__(self, name):
            if name == "platform" and self is sys and _is_called_by_own_code():
                return platform
            return ModuleType.__getattribute__(self, name)  # super() would recurse for a lazily loaded module

    sys.__class__ = System
    for module, names in ONLY_ON_LINUX.items():
        for name in names.split():
            vars(module).pop(name, None)
            if name in getattr(module, "__all__", ()):
                module.__all__.remove(name)
    if hasattr(os, "process_cpu_count"):  # on Linux, it calls sched_getaffinity()
        os.process_cpu_count = os.cpu_count
    _hide_linux_symbols()
    _hide_linux_paths()


def _hide_from_own_code(module, names):
    class Reduced(ModuleType):
        def __getattribute__(self, name):
            if name in names and _is_called_by_own_code():
                raise AttributeError(name)
            return super().__getattribute__(name)

    module.__class__ = Reduced


def _hide_linux_symbols():
    real_symbol = ctypes.CDLL.__getitem__

    def symbol(library, name):
        if name in LINUX_SYMBOLS:
            raise AttributeError(f"dlsym: {name}: symbol not found")
        return real_symbol(library, name)

    ctypes.CDLL.__getitem__ = symbol


def _refuse_linux_path(path):
    is_on_linux = isinstance(path, str | os.PathLike) and f"{path}/".startswith(("/proc/", "/dev/shm/"))
    if is_on_linux and "/pym-" not in str(path):  # multiprocessing's shared memory
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), str(path))


def _hide_linux_paths():
    real_stat = os.stat

    def audit(event, arguments):
        if event in {"open", "os.listdir", "os.scandir", "os.mkdir"}:
            _refuse_linux_path(arguments[0])

    def stat(path, **options):
        _refuse_linux_path(path)
        return real_stat(path, **options)

    sys.addaudithook(audit)
    os.stat = staticmethod(stat)  # like a built-in function, it must not become a method of a class that stores it
    for functions in (os.supports_dir_fd, os.supports_fd, os.supports_follow_symlinks):
        functions.add(os.stat)


def _restrict_addresses():
    """macOS has shorter socket paths, no abstract sockets, and a single loopback address."""
    real_bind = socket.socket.bind

    def bind(self, address):
        if self.family == socket.AF_UNIX and len(os.fsencode(address)) > MACOS_SOCKET_PATH_BYTES:
            raise OSError("AF_UNIX path too long")
        if self.family == socket.AF_UNIX and os.fsencode(address).startswith(b"\0"):
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT))
        if self.family == socket.AF_INET and address[0].startswith("127.") and address[0] != "127.0.0.1":
            raise OSError(errno.EADDRNOTAVAIL, os.strerror(errno.EADDRNOTAVAIL))
        return real_bind(self, address)

    socket.socket.bind = bind
