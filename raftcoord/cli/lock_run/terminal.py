"""Job control that makes two process groups behave like the one job that the shell knows.

flock(1) leaves its command in the caller's group, and the terminal does the rest. `lock run`
cannot: it must be able to kill the command's group without hitting a pager or the calling script,
and the command would get each signal twice, once forwarded.

Only the foreground group may use the terminal, and only that group gets Ctrl-C and Ctrl-Z. So:

- A command whose input is the terminal starts in the foreground; see `_starts_in_foreground`.
- The kernel stops a group that uses the terminal from the background. If the other group has the
  foreground, `lock run` swaps it, and the stopped group tries again.
- When one group is suspended, `lock run` suspends the other, and later resumes both.
- Ctrl-C and Ctrl-\\ in the command's group are repeated in the caller's at once, so that `make -j`
  starts nothing more. The other direction is forwarding.
- A shell ends a loop after Ctrl-C only if its child *dies* of SIGINT. It takes an exit status of
  130 as a sign that the child has handled the key (bash(1), "Signals").
"""

from __future__ import annotations

import os
import signal
import socket
import stat
import subprocess
import termios
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from raftcoord.cli import INTERRUPTED
from raftcoord.cli.lock_run.descendants import Descendants
from raftcoord.cli.lock_run.witness import BACKGROUND_IO, KEY_NOTICE, Witness
from raftcoord.cli.shared.common import warn
from raftcoord.local import processes


class Terminal:
    """The controlling terminal, and the caller's process group, which includes this process.

    Attributes:
        is_for_command: whether the command's group gets the foreground when the job has it.
    """

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self.group = os.getpgrp()
        self.is_for_command = False
        self.witness = Witness(only_keys=False)
        self.command_witness = Witness(only_keys=True)
        self.command_witness.join(0)  # until there is a command

    def foreground(self) -> int | None:
        """Return the foreground group; None after a hangup."""
        with suppress(OSError):
            return os.tcgetpgrp(self._descriptor)
        return None

    def pass_foreground(self, *, source: int, target: int) -> bool:
        """Move the foreground if `source` has it. Return whether `target` has it now."""
        if self.foreground() == source:
            with suppress(OSError):
                os.tcsetpgrp(self._descriptor, target)
        return self.foreground() == target

    @contextmanager
    def shared(self) -> Iterator[Callable[[], None]]:
        """Keep this process running while the command may have the foreground.

        Yields the function that the command must call between fork and exec. It waits until the
        command's group has its witness and the foreground; after exec, a read or a key could come
        first. Only this process can move the witness, and it needs a thread, because `Popen` blocks
        until exec.
        """
        self.is_for_command = _starts_in_foreground()
        before = {number: signal.signal(number, signal.SIG_IGN) for number in BACKGROUND_IO}
        parent, child = socket.socketpair()

        def restore_signals() -> None:
            for number, action in before.items():
                signal.signal(number, action)

        def prepare_command() -> None:
            parent.close()
            child.send(b"%d" % os.getpid())
            if not child.recv(1):
                os._exit(1)  # `lock run` has died
            restore_signals()

        thread = threading.Thread(target=self._set_up_groups, args=(parent,), daemon=True)
        thread.start()
        try:
            yield prepare_command
        finally:
            child.close()
            thread.join()
            restore_signals()

    def _set_up_groups(self, commands: socket.socket) -> None:
        """Serve each attempt to start the command: a script without `#!` needs two."""
        with commands:
            request = commands.recv(16)
            while request:
                group = int(request)
                self.command_witness.join(group)
                if self.group != os.getpid():  # otherwise the shell takes the terminal back
                    self.witness.reclaim_from(group)
                if self.is_for_command:
                    self.pass_foreground(source=self.group, target=group)
                commands.send(b".")
                request = commands.recv(16)
                self.pass_foreground(source=group, target=self.group)  # in case exec has failed


@contextmanager
def controlling_terminal() -> Iterator[Terminal | None]:
    """Provide the terminal, if any. Die of SIGINT if the block exits with 130 because of Ctrl-C."""
    try:
        descriptor = os.open("/dev/tty", os.O_RDONLY | os.O_NONBLOCK)
    except OSError:
        descriptor = None
    if descriptor is None:
        yield None
        return
    terminal = Terminal(descriptor)
    is_interrupted = False
    try:
        yield terminal
    except (KeyboardInterrupt, SystemExit) as end:
        is_interrupted = not isinstance(end, SystemExit) or end.code == INTERRUPTED
        raise
    finally:
        terminal.command_witness.close()
        terminal.witness.close()
        os.close(descriptor)
        if is_interrupted and signal.SIGINT in terminal.witness.received():
            signal.signal(signal.SIGINT, signal.SIG_DFL)
            signal.raise_signal(signal.SIGINT)


class JobControl:
    """The sharing of the terminal between the caller's group and that of a running command.

    Use it within `Terminal.shared`. Signals arrive one by one, so four fields remember them until
    `follow` can act:

    | signal                                   | field                     | becomes    |
    |------------------------------------------|---------------------------|------------|
    | SIGTSTP to this process                  | `_must_stop`              | true       |
    | SIGCONT to this process                  | `_must_stop`              | false      |
    | any that stops the command's process     | `_command_stop`           | the signal |
    | SIGCONT to the command's process         | `_command_stop`           | None       |
    | SIGTSTP or SIGSTOP to its whole group    | `_was_group_stopped`      | true       |
    | SIGTTIN or SIGTTOU to its whole group    | `Terminal.is_for_command` | true       |
    | SIGTTIN or SIGTTOU to the caller's group | `Terminal.is_for_command` | false      |

    When the shell resumes the job, `_suspend` resets the first three fields. `is_for_command`
    stays, so that the group that last asked for the terminal gets it back.

    Args:
        may_resume: returns whether the command still has its lock, and is not due to be killed.
        on_interrupt: called when Ctrl-C has reached the command, before the caller gets it.
    """

    def __init__(
        self,
        terminal: Terminal,
        process: subprocess.Popen[bytes],
        descendants: Descendants,
        may_resume: Callable[[], bool],
        on_interrupt: Callable[[], None],
    ) -> None:
        self._terminal = terminal
        self._process = process
        self._descendants = descendants
        self._may_resume = may_resume
        self._on_interrupt = on_interrupt
        self._command_stop: int | None = None  # the signal, while the command is stopped
        self._was_group_stopped = False
        self._must_stop = False  # whether this process has caught a SIGTSTP
        self._witness = terminal.command_witness

    def __enter__(self) -> JobControl:
        return self

    def __exit__(self, *error: object) -> None:
        self._witness.close()
        self._repeat_keys()
        if self._take_foreground() and self._terminal.witness.stop_signal() in BACKGROUND_IO:
            os.killpg(self._terminal.group, signal.SIGCONT)

    def note_forwarded(self, number: int) -> None:
        """Record a signal that this process has caught, before it is forwarded."""
        if number in (signal.SIGTSTP, signal.SIGCONT):
            self._must_stop = number == signal.SIGTSTP

    def follow(self) -> None:
        """React to the signals that either group has received since the last call."""
        was_key_pressed = self._repeat_keys()
        self._poll_command()
        if self._must_stop:
            # If the signal was for the whole group, the other members have stopped already.
            self._take_foreground()
            self._suspend(signal.SIGTSTP, alone=True)
        elif was_key_pressed and self._command_stop == signal.SIGSTOP and self._may_resume():
            self._descendants.signal_group(signal.SIGCONT)  # or the key's signal stays pending
        else:
            self._follow_command()
            self._follow_caller()

    def _follow_command(self) -> None:
        stop = self._witness.stop_signal()
        if stop in BACKGROUND_IO:
            self._terminal.is_for_command = True
            if self._give_foreground():
                self._descendants.signal_group(signal.SIGCONT)
            elif _is_orphaned(self._terminal.group):
                # The kernel would fail the read with EIO if the command were in this group.
                warn("the command needs the terminal, but no shell can give it; it was ended")
                self._descendants.kill()
            else:
                self._suspend(stop)
            return
        if stop is not None:
            # The command may ignore Ctrl-Z, or first restore the screen. Wait for its own stop.
            self._was_group_stopped = True
            self._witness.resume()
        # `top` and `su` answer Ctrl-Z with SIGSTOP. Without Ctrl-Z, an operator has sent it
        # and will continue only the command, so this process has to keep renewing the lock.
        is_suspended = self._command_stop == signal.SIGTSTP or (
            self._command_stop == signal.SIGSTOP and self._was_group_stopped
        )
        # The watchdog also stops the group, just before it kills the command.
        if is_suspended and self._may_resume() and self._take_foreground():
            self._suspend(signal.SIGTSTP)

    def _follow_caller(self) -> None:
        stop = self._terminal.witness.stop_signal()
        if stop in BACKGROUND_IO:
            self._terminal.is_for_command = False
            if self._take_foreground():
                with _handling(signal.SIGCONT, signal.SIG_DFL):
                    os.killpg(self._terminal.group, signal.SIGCONT)
            else:
                self._descendants.signal_group(signal.SIGTSTP)
                self._suspend(stop)

    def _suspend(self, number: int, *, alone: bool = False) -> None:
        """Stop the caller's group, which returns control to the shell; then resume the command.

        Args:
            alone: true stops only this process.
        """
        # The terminal stops only one group. The command's other groups belong to the job too.
        self._descendants.signal_others(signal.SIGSTOP)
        # Unlike SIGSTOP, these signals are discarded if there is no shell to continue the group.
        with _handling(number, signal.SIG_DFL), _handling(signal.SIGCONT, signal.SIG_DFL):
            if alone:
                os.kill(os.getpid(), number)
            else:
                os.killpg(self._terminal.group, number)
        self._must_stop = False
        self._command_stop = None
        self._was_group_stopped = False
        self._terminal.witness.resume()
        if self._may_resume():
            if self._terminal.is_for_command:
                self._give_foreground()
            self._descendants.signal_others(signal.SIGCONT)
            self._descendants.signal_group(signal.SIGCONT)

    def _repeat_keys(self) -> bool:
        """Repeat the command's keys in the caller's group. Return whether there were any."""
        keys = self._witness.received()
        if signal.SIGINT in keys:
            self._on_interrupt()
        for key in keys:
            for number in (KEY_NOTICE, key):
                with _handling(number, signal.SIG_IGN):
                    os.killpg(self._terminal.group, number)
        return bool(keys)

    def _poll_command(self) -> None:
        # waitid(2) could leave an exit status for Popen, but macOS lacks it before Python 3.13.
        pid, status = os.waitpid(self._process.pid, os.WUNTRACED | os.WCONTINUED | os.WNOHANG)
        if pid:
            self._command_stop = os.WSTOPSIG(status) if os.WIFSTOPPED(status) else None
            if os.WIFEXITED(status) or os.WIFSIGNALED(status):
                self._process.returncode = os.waitstatus_to_exitcode(status)

    def _give_foreground(self) -> bool:
        return self._terminal.pass_foreground(source=self._terminal.group, target=self._process.pid)

    def _take_foreground(self) -> bool:
        return self._terminal.pass_foreground(source=self._process.pid, target=self._terminal.group)


@contextmanager
def _handling(number: int, action: signal.Handlers) -> Iterator[None]:
    before = signal.signal(number, action)
    try:
        yield
    finally:
        signal.signal(number, before)


def _starts_in_foreground() -> bool:
    """Return whether the command should get the foreground before it asks.

    Not every command can ask: `openssl` catches SIGTTOU, and within `$(...)` bash ignores SIGTTIN,
    so their prompts fail in the background. And `git` shows progress only in the foreground. But
    the rest of a pipeline may need the terminal, and so may a script that has started `lock run`
    with `&`, which redirects its input.
    """
    modes = [os.fstat(stream).st_mode for stream in range(3)]
    is_in_pipeline = any(stat.S_ISFIFO(mode) or stat.S_ISSOCK(mode) for mode in modes)
    if not os.isatty(0):
        return not is_in_pipeline and os.getpgrp() == os.getpid()
    return not (is_in_pipeline and _is_terminal_in_use())


def _is_terminal_in_use() -> bool:
    """Return whether a pager or a password prompt has turned off the echo of the input."""
    try:
        _, _, _, local_modes, *_ = termios.tcgetattr(0)
    except termios.error:  # the terminal has hung up
        return False
    return not local_modes & termios.ECHO


def _is_orphaned(group: int) -> bool:
    """Return whether no member has its parent in another group of the session, as after `(a &)`."""
    try:
        parents = processes.parents()
    except OSError:
        return False
    for pid, parent in parents.items():
        with suppress(OSError):
            is_link = pid > 0 and os.getpgid(pid) == group and os.getpgid(parent) != group
            if is_link and os.getsid(parent) == os.getsid(0):
                return False
    return True
