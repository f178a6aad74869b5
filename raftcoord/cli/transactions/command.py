"""`raftcoord tx`: inspect and resolve transactions."""

from __future__ import annotations

import asyncio
import functools
import json
import shutil
import sys
from collections.abc import Callable
from contextlib import suppress
from itertools import product
from typing import Any

import click

from raftcoord.cli.databases.backlog import backlog
from raftcoord.cli.databases.recover import recover
from raftcoord.cli.databases.status import close, status
from raftcoord.cli.shared.common import (
    AS_JSON,
    echo_json,
    get,
    getter,
    padded,
    pages,
    show,
    time_of_day,
    warn,
    width_of,
    with_client,
)
from raftcoord.cli.shared.durations import short_duration
from raftcoord.cli.shared.prefixes import narrow, readable_prefixes
from raftcoord.cli.transactions import saga_hooks, saga_pauses, saga_runs
from raftcoord.cli.transactions.lists import marked_entries, problems_of
from raftcoord.cli.transactions.saga_rows import BUILT_IN, explained, has_row
from raftcoord.client import Client
from raftcoord.client.extensions import (
    connection_in_background,
    each_page,
    request,
    run_in_background,
)
from raftcoord.errors import (
    Forgotten,
    Malformed,
    OutcomeLost,
    StateError,
    TransactionOpen,
    UnknownTransaction,
    printable,
)
from raftcoord.server.runs.names import lock_names, saga_of
from raftcoord.shared.saga_hooks import is_hook

Record = dict[str, Any]
"""Transaction as returned by the HTTP API."""

MAX_PADDED = 44
"""Width to which cells are padded at most, so that one long key does not widen all rows."""
_PATH = "/v1/transactions"
_FORGETTING = {
    "committed": "The commit is not acknowledged by {names}. It stays on record, but will not be"
    " sent again: apply it by hand.",
    "undoing": "The abort is not acknowledged by {names}. It will not be sent again: the work stays"
    " done unless you undo it by hand.",
    "lost": "The record will be deleted and its key can be used again. Participants in doubt will"
    " assume an abort: first finish or undo every part by hand.",
}
"""Consequences of `forget`, for each state in which it gives up on participants."""
_FORGETTING_STEPS = {
    "committed": "All steps are done, and stay so.",
    "undoing": "No worker will undo these steps any more, so undo them by hand: {names}.",
}
"""The same for the run of a `Saga`."""
_FORGETTING_HOOKS = "No worker will call these hooks any more, so do their work by hand: {names}."
_FORGETTING_SECOND_UNDOS = (
    "These steps are undone, but no worker will undo them a second time, so check by hand that"
    " none takes effect late: {names}."
)
_FORGETTING_ROW = (
    "Unless the run's row in the application's database has no undo or hook left, the relay"
    " will mark it `lost`, and `raftcoord tx backlog` will list it until you close it."
)
_SHRINKING = (
    "Its participants, results, attempts and meta will be deleted. Its id, key and outcome stay"
    " until its retention ends; until then, it cannot run twice."
)
_CONCURRENT_RETRIES = 64
_UNFINISHED = ("open", "committed", "undoing")
_BY_KEY = click.option("--by-key", is_flag=True, help="Treat a number as a key, not as an id.")


def _saga_name(context: click.Context, option: click.Parameter, name: str | None) -> str | None:
    if name is not None and (not name or "/" in name):
        raise click.BadParameter("give the name alone, such as order for steps/order/")
    return name


_SAGA = click.option(
    "--saga",
    metavar="NAME",
    callback=_saga_name,
    help="Only this Saga's runs: NAME follows the first steps/ in their keys.",
)


@click.group()
def tx() -> None:
    """Inspect and resolve transactions, including sagas."""


tx.add_command(backlog)
tx.add_command(recover)
tx.add_command(status)
tx.add_command(close)


def _with_transaction(command: Callable[..., None]) -> Callable[..., None]:
    """Decorate a command: pass a client and the transaction that its argument names."""

    @click.argument("name", metavar="ID_OR_KEY")
    @_BY_KEY
    @AS_JSON
    @with_client
    @functools.wraps(command)
    def run(client: Client, name: str, by_key: bool, **options: Any) -> None:
        command(client, _find(client, name, by_key=by_key), **options)

    return run


def _find(client: Client, name: str, *, by_key: bool) -> Record:
    """Return the transaction with this id or key, even if a restore lost its outcome."""
    found: list[Record]
    try:
        if name.isascii() and name.isdigit() and not by_key:
            found = [get(client, f"{_PATH}/{name}")]
        else:  # `pages` omits an empty key, and would list all transactions
            found = pages(client, "transactions", key=name) if name else []
    except OutcomeLost as error:
        number = error.fields["id"]
        query = {"state": "lost", "after": str(number - 1), "limit": "1"}
        found = [
            record
            for prefix in readable_prefixes(client, "transactions")
            for record in next(each_page(client, "transactions", prefix=prefix, **query))
            if record["id"] == number
        ]
        if not found:  # begun after the backup
            raise
    if not found:
        raise UnknownTransaction(f"no transaction has the key {name!r}, or its retention has ended")
    return found[0]


@tx.command("ls")
@click.argument("prefix", required=False)
@click.option(
    "--state",
    type=click.Choice(["open", "committed", "aborted", "undoing", "finished", "lost"]),
    help="Filter by state. open includes queued and waiting. undoing: aborted, with work left to"
    " undo; includes settling. lost: open in the backup that the cluster was restored from; listed"
    " only with this filter.",
)
@click.option(
    "--outcome",
    type=click.Choice(["commit", "abort"]),
    help="Filter by decision, finished or not. abort includes sagas that were refused and undone.",
)
@click.option(
    "--problem",
    type=click.Choice(["any", "failing", "overdue", "unattended"]),
    help="Filter by problem. failing: a last attempt has failed. overdue: a step, undo or hook of a"
    " Saga has been running for too long. unattended: no worker takes the run.",
)
@_SAGA
@AS_JSON
@with_client
def list_transactions(
    client: Client, prefix: str | None, as_json: bool, **filters: str | None
) -> None:
    """List transactions, oldest first, or only those whose key starts with PREFIX.

    `step` is the participant that the transaction waits for; of several, the one with the most
    failed `tries`. `next` is the time until its next attempt. `detail` is the last error, or else
    the outcome. `began` is in local time, and too late by the cluster's outages since then.
    `problem` has the values of --problem. Empty columns are omitted.

    Three states of a `Saga`'s run are no fault. `queued`: it comes from an outbox, and no worker
    has taken it yet. `waiting`: it waits for a signal. `settling`: only a second undo is left.
    """
    records = marked_entries(client, prefix or "", **filters)
    records.sort(key=getter("id"))
    if as_json:
        show(records, as_json, {})
    else:
        _print_table([_summary(record) for record in records])
        if filters["state"] == "aborted" and filters["outcome"] is None:
            warn("fully undone transactions are `finished`; list all aborts with --outcome abort")


def _print_table(rows: list[dict[str, object]]) -> None:
    """Print the rows. If one does not fit the terminal, its cells from `detail` on get a new line.

    `show` would fold ids and keys to make room for it, and is slow with thousands of rows.
    """
    titles = [title for title in rows[0] if any(row[title] for row in rows)] if rows else []
    lines = [titles or ["id", "state"]]
    lines += [[printable(str(row[title] or "-")) for title in titles] for row in rows]
    widths = [min(max(map(width_of, column)), MAX_PADDED) for column in zip(*lines, strict=True)]
    room = shutil.get_terminal_size().columns if sys.stdout.isatty() else None
    split = titles.index("detail") if "detail" in titles else len(widths) - 1
    texts = []
    for line in lines:
        cells = list(map(padded, line, widths))
        text = "  ".join(cells).rstrip()
        if room is not None and width_of(text) > room:
            text = f"{'  '.join(cells[:split]).rstrip()}\n    {'  '.join(cells[split:]).rstrip()}"
        texts.append(text)
    click.echo("\n".join(texts))  # each call flushes


def _summary(record: Record) -> dict[str, object]:
    step, *others = _awaited(record) or [""]
    part = record["participants"].get(step, {})
    retries = _retries(part)
    error = retries.get("error") or _last_failure(record, part)
    outcome = [_outcome(record), saga_runs.refusal(record), saga_pauses.describe(record)]
    outcome += [f"{name} refused" for name in saga_hooks.refused(record)]
    return {
        "id": record["id"],
        "key": record.get("key"),
        "state": _shown_state(record),
        "step": f"{step} +{len(others)}" if others else step,
        "age": short_duration(record.get("age")),
        "began": time_of_day(record.get("age")),
        "tries": retries.get("attempts"),
        "next": _next_attempt(retries),
        "detail": "; ".join(filter(None, [BUILT_IN.get(step), *([error] if error else outcome)])),
        "problem": ",".join(record.get("problems", ())),
    }


def _retries(part: Record) -> Record:
    """Return the state of a participant's retries, by the leader or by a `Saga`'s workers."""
    return part.get("callback") or part.get("failure") or {}


def _has_turn(retries: Record) -> bool:
    """Return whether a participant's next attempt waits for nothing but its backoff."""
    return bool(retries and retries.get("active", True))  # only a callback has `active`


def _last_failure(record: Record, part: Record) -> str | None:
    """Return the error of a participant's last attempt, unless the transaction has moved on."""
    if "pause" in part:  # a later attempt has paused, and that leaves no trace in the history
        return None
    last = part.get("attempts", [{}])[-1]
    return last["text"] if last.get("failed") and last["decision"] == record["decision"] else None


@tx.command("show")
@_with_transaction
def show_transaction(client: Client, record: Record, as_json: bool) -> None:
    """Show a transaction, and each participant's vote, result and latest attempts.

    For the run of a `Saga`, `worker` is the process that executes it, and for how long it has.
    """
    if as_json:
        show(record, as_json, {})
        return
    step = saga_hooks.current_step(record)
    is_unfinished = _state(record) in _UNFINISHED
    refusal = saga_runs.refusal(record)
    problems = []
    if is_unfinished and "key" in record:
        problems = problems_of(client, record["key"], is_run=saga_runs.is_run(record))
    _print_fields(
        id=record["id"],
        key=record.get("key"),
        state=_shown_state(record),
        outcome=f"abort ({refusal})" if refusal else _outcome(record),
        failed_guard=_json(record, "guard"),
        ask=record.get("ask"),
        step=step and explained(step),
        pause=saga_pauses.describe(record),
        age=short_duration(record.get("age")),
        began=time_of_day(record.get("age"), full=True),
        time_left="all: the timeout starts when a worker first takes the run"
        if record.get("queued")
        else short_duration(record.get("expires_in")),
        options=_json(record, "options"),
        meta=_json(record, "meta"),
        row=has_row(record) and "`raftcoord tx status` shows its signals and the cause of an abort",
        details=record.get("shrunk") and "deleted to save memory; only the above is left",
        worker=saga_runs.describe_worker(client, record, is_unfinished=is_unfinished),
        problem=", ".join(problems),
    )
    if record.get("shrunk"):  # `outcome` names the refusing step, and no other is left
        return
    awaited = _awaited(record)
    for name, part in record["participants"].items():
        if name in BUILT_IN and name not in awaited:
            continue
        click.echo(f"\n{printable(explained(name))}: {_progress(record, name)}")
        retries = _retries(part)
        pause_end = saga_pauses.pause_end(record, name)
        _print_fields(
            "  ",
            result="could not be stored" if part.get("result_dropped") else _json(part, "result"),
            url=retries.get("url"),
            failed_tries=retries.get("attempts"),
            last_error=retries.get("error"),
            next_try=_next_attempt(retries),
            **{"second_undo" if record["decision"] else "deadline": pause_end},
        )
        for attempt in part.get("attempts", ()):
            _print_fields("  ", attempt=_attempt(record, name, attempt))


def _progress(record: Record, name: str) -> str:
    """Describe how far a participant has got, such as `commit vote, abort not acknowledged`."""
    if is_hook(name):
        return saga_hooks.describe(record, name)
    if saga_runs.is_run(record):
        return saga_runs.describe_step(record, name)
    part = record["participants"][name]
    acked = "acknowledged" if part["acked"] else "not acknowledged"
    done = f", {record['decision']} {acked}" if record["decision"] else ""
    return f"{part['vote'] or 'no'} vote{done}"


def _attempt(record: Record, name: str, attempt: Record) -> str:
    """Describe an attempt, such as `14:05:09, 2m3s ago: undo failed with 503: try later`."""
    kinds = {
        None: "step" if saga_runs.is_run(record) else "vote",
        "commit": "commit",
        "abort": "undo",
    }
    what = "hook" if is_hook(name) else kinds[attempt["decision"]]
    status = f" with {attempt['status']}" if attempt["status"] else ""
    text = f": {attempt['text']}" if attempt["text"] else ""
    outcome = "failed" if attempt["failed"] else "in progress" if attempt["ongoing"] else "done"
    ago = attempt["ago"]
    return f"{time_of_day(ago)}, {short_duration(ago)} ago: {what} {outcome}{status}{text}"


@tx.command()
@click.argument("name", metavar="[ID_OR_KEY]", required=False)
@_BY_KEY
@click.option("--all", "everything", is_flag=True, help="Retry every failing transaction.")
@click.option("--prefix", help="Retry those whose key starts with this text.")
@click.option("--participant", help="Retry those in which this participant fails.")
@click.option("--url", help="Retry those in which a URL fails that starts with this text.")
@click.option("--state", type=click.Choice(_UNFINISHED), help="Retry those in this state.")
@_SAGA
@AS_JSON
@with_client
def retry(
    client: Client,
    name: str | None,
    by_key: bool,
    everything: bool,
    as_json: bool,
    **filters: str | None,
) -> None:
    """Repeat the failed requests and in-process steps now, without waiting for the backoff.

    Name one transaction, or select several: they must match all the filters that are given. A wait
    for a signal, or for a second undo, is no failure, and is not cut short.
    """
    if (name is not None) == (everything or any(filters.values())):
        raise click.UsageError("pass either ID_OR_KEY, or --all or a filter such as --url")
    if name is not None:
        _retry_one(client, _find(client, name, by_key=by_key), as_json)
        return
    count = _retry_matching(client, **filters)
    if as_json:
        echo_json({"retried": count})
    else:
        click.echo(f"Retried {count} transaction{'' if count == 1 else 's'}.")


def _retry_one(client: Client, record: Record, as_json: bool) -> None:
    parts = record["participants"].items()
    called = ", ".join(name for name, part in parts if _has_turn(part.get("callback", {})))
    failed = ", ".join(name for name, part in parts if "failure" in part and not part.get("pause"))
    if not called and not failed:
        pause = saga_pauses.describe(record)
        raise _nothing_to_do(record, "has no request to retry" + (f": {pause}" if pause else ""))
    sentences = [
        called and f"The leader calls {called} now.",
        failed and f"A running worker repeats {failed} within seconds.",
    ]
    _report(_post(client, record["id"], "retry"), " ".join(filter(None, sentences)), as_json)


def _retry_matching(
    client: Client,
    *,
    prefix: str | None,
    participant: str | None,
    url: str | None,
    state: str | None,
    saga: str | None,
) -> int:
    """Retry the failing transactions that match, a page at a time, and return their number."""

    def matches(name: str, retries: Record) -> bool:
        is_failing = _has_turn(retries) and retries["attempts"] > 0
        is_named = participant in (None, name)
        return is_failing and is_named and retries.get("url", "").startswith(url or "")

    retried: set[int] = set()  # a retry can move a transaction to a state that is listed later
    prefixes = narrow(client, "transactions", prefix or "", "write")
    for wanted, one in product((state,) if state else _UNFINISHED, prefixes):
        for page in each_page(client, "transactions", state=wanted, prefix=one):
            numbers = [
                record["id"]
                for record in page
                if record["id"] not in retried
                and saga in (None, saga_of(record.get("key", "")))
                and any(
                    matches(name, _retries(part)) for name, part in record["participants"].items()
                )
            ]
            for start in range(0, len(numbers), _CONCURRENT_RETRIES):
                batch = numbers[start : start + _CONCURRENT_RETRIES]
                run_in_background(client, _retry_together(client, batch))
            retried.update(numbers)
    return len(retried)


async def _retry_together(client: Client, numbers: list[int]) -> None:
    async def retry_one(number: int) -> None:
        with suppress(Forgotten):  # it has finished since it was listed
            await connection_in_background(client).request("POST", f"{_PATH}/{number}/retry")

    await asyncio.gather(*map(retry_one, numbers))


@tx.command()
@_with_transaction
def rollback(client: Client, record: Record, as_json: bool) -> None:
    """Abort an open transaction. This is final: every participant must undo its part."""
    order = ", last step first" if record.get("ask") == "in_order" else ""
    who = (
        "A worker undoes its steps"
        if saga_runs.is_run(record)
        else "Participants must undo their parts"
    )
    text = f"Transaction {record['id']} is aborted. {who}{order}."
    if has_row(record):
        text += " Its row accepts signals until a worker takes the run, and the undos get them."
    _report(_post(client, record["id"], "rollback"), text, as_json)


@tx.command()
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@click.option(
    "--force", is_flag=True, help="Give up even while a process runs a step, undo or hook."
)
@_with_transaction
def forget(client: Client, record: Record, yes: bool, force: bool, as_json: bool) -> None:
    """Give up on a committed, undoing or lost transaction, or shrink a finished one.

    If you give up, its participants get no more requests, so you must finish their parts. Shrinking
    frees the memory of its details. Neither can be undone.

    A running step or hook of a `Saga` could take effect after your repair by hand. The command
    therefore waits up to 5 s until no process has the run, and otherwise changes nothing.
    """
    number, state = record["id"], _state(record)
    if wait := saga_pauses.current_wait(record):
        raise TransactionOpen(
            f"transaction {number} is not stuck, but waits for the signal {wait}; to abort it, run"
            " `raftcoord tx rollback`"
        )
    if state == "open":
        raise TransactionOpen(f"transaction {number} is open; run `raftcoord tx rollback` first")
    if state != "lost" and (record.get("shrunk") or not record["participants"]):
        raise _nothing_to_do(record, "has no details left")
    consequence = _consequence(record)
    pending = [name for name, part in record["participants"].items() if part.get("callback")]
    if state == "aborted" and pending:  # it began below feature level 3
        consequence += " " + _FORGETTING["undoing"].format(names=", ".join(pending))
    click.echo(click.wrap_text(printable(consequence)), err=True)
    locks = lock_names(record) if state in _UNFINISHED else []
    saga_runs.warn_if_unknown(client, locks)
    if force:
        saga_runs.warn_if_held(client, locks)
    if not yes:
        if not sys.stdin.isatty():
            raise Malformed("nothing was changed: pass --yes to confirm without a terminal")
        click.confirm(f"Forget transaction {number}?", abort=True, err=True)
    if locks and not force:
        response = _forget_run(client, record, locks)
    else:
        response = _post(client, number, "forget")
    if as_json:
        echo_json(response)
    elif state in _FORGETTING:
        click.echo(f"Gave up on transaction {number}.")
    else:
        click.echo(f"Shrank transaction {number}: its details are deleted.")


def _consequence(record: Record) -> str:
    """Say what `forget` gives up, or deletes."""
    state = _state(record)
    if state not in _FORGETTING:
        return _SHRINKING
    undone = saga_pauses.undone_once(record)
    left = [name for name in _unacknowledged(record) if name not in undone]
    others = ", ".join(name for name in left if not is_hook(name) and name not in BUILT_IN)
    hooks = ", ".join(name for name in saga_hooks.unfinished(record) if name not in BUILT_IN)
    texts = _FORGETTING_STEPS if saga_runs.is_run(record) else _FORGETTING
    sentences = [
        _FORGETTING[state] if state == "lost" else others and texts[state].format(names=others),
        _FORGETTING_SECOND_UNDOS.format(names=", ".join(undone)) if undone else "",
        hooks and _FORGETTING_HOOKS.format(names=hooks),
        _FORGETTING_ROW if left and has_row(record) else "",
    ]
    return " ".join(filter(None, sentences))


def _forget_run(client: Client, record: Record, locks: list[str]) -> Any:
    """Forget the run of a `Saga`, unless a process has it or has advanced it since `record`."""
    number = record["id"]
    with saga_runs.without_worker(client, locks):
        if _unacknowledged(get(client, f"{_PATH}/{number}")) != _unacknowledged(record):
            raise StateError(
                f"nothing was changed: a worker has advanced transaction {number} meanwhile; see"
                f" `raftcoord tx show {number}`, and check that nothing was also done by hand"
            )
        return _post(client, number, "forget")


def _unacknowledged(record: Record) -> list[str]:
    return [name for name, part in record["participants"].items() if not part["acked"]]


@tx.command("resolve")
@click.argument("number", metavar="ID", type=int)
@click.argument("what", type=click.Choice(["commit", "rollback", "retry", "forget"]))
@AS_JSON
@with_client
def resolve(client: Client, number: int, what: str, as_json: bool) -> None:
    """Commit, roll back, retry or forget by id, without explanation or confirmation."""
    columns = {"id": getter("id"), "state": getter("state"), "decision": getter("decision")}
    show(_post(client, number, what), as_json, columns)


def _post(client: Client, number: int, action: str) -> Any:
    return request(client, "POST", f"{_PATH}/{number}/{action}", key=True).value


def _report(response: Record, text: str, as_json: bool) -> None:
    if as_json:
        echo_json(response)
    else:
        click.echo(click.wrap_text(printable(text)))
        click.echo(f"Follow it with `raftcoord tx show {response['id']}`.")


def _nothing_to_do(record: Record, why: str) -> StateError:
    return StateError(f"transaction {record['id']} is {_shown_state(record)} and {why}")


def _state(record: Record) -> str:
    return "undoing" if record.get("undoing") else str(record["state"])


def _shown_state(record: Record) -> str:
    """Return the state, or a more exact word for a run that has nothing to do yet."""
    if record.get("queued"):
        return "queued"
    if saga_pauses.current_wait(record):
        return "waiting"
    return "settling" if saga_pauses.is_settling(record) else _state(record)


def _outcome(record: Record) -> str | None:
    decision: str | None = record["decision"]
    if record.get("reason") == "rollback" and has_row(record):  # only the row tells them apart
        return "abort (cancel or rollback)"
    return f"{decision} ({record['reason']})" if decision and "reason" in record else decision


def _awaited(record: Record) -> list[str]:
    """Return the participants that must still vote or acknowledge, most failures first."""
    step = saga_hooks.current_step(record)
    failures = {}
    for name in saga_hooks.whose_turn(record):
        retries = _retries(record["participants"][name])
        if step in (None, name) or _has_turn(retries):
            failures[name] = retries.get("attempts", 0)
    return sorted(failures, key=lambda name: (-failures[name], name != step))


def _next_attempt(retries: Record) -> str | None:
    if not _has_turn(retries):
        return None
    return short_duration(retries["next_in"]) if retries["next_in"] >= 1 else "now"


def _json(record: Record, field: str) -> str | None:
    return json.dumps(record[field], ensure_ascii=False) if field in record else None


def _print_fields(indent: str = "", **fields: object) -> None:
    for name, value in fields.items():
        if value:
            click.echo(f"{indent + name.replace('_', ' '):16}{printable(str(value))}")
