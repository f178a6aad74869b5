"""The memory budget: limits on the replicated state, as a whole and for each feature.

The executor calls `check` after each command that has added to the state, and rolls the command
back if it raises. Nothing is ever evicted. A command that frees space or finishes begun work is
not checked (`Command.essential`), so a full cluster can always be emptied.

- The last tenth of the budget is reserved for sessions and locks, including elections. From
  level 10 on they have it even if essential commands have taken the state beyond the budget.
- An owner must leave 1 byte free for every `SHARE` bytes that it holds. One that keeps growing
  thus stops at 8/9 of the space, a second one at 8/9 of the rest, and small owners keep working.
- With access control, from level 5 on, the owners are the identities. Against the budget, each is
  counted across all features. Otherwise each feature has its own owners, such as slot names.

A new cluster starts with the default budget. An upgraded one may hold more than that, so neither it
nor the features' defaults apply until an operator sets a budget. The settings are counters, so a
restore keeps them.

The history of keys and the feed are not charged: they discard their oldest contents instead of
rejecting commands. Their sizes follow the budget (`Budget.buffer_size`). The same holds for the
remembered keys of runs (`Budget.largest_space`).

Source: Choudhury and Hahne, Dynamic Queue Length Thresholds for Shared-Memory Packet Switches
(IEEE/ACM Transactions on Networking 1998).
"""

from collections.abc import Callable, Iterator, Mapping
from typing import Final, NamedTuple

from msgspec import Struct

from raftcoord.commands import (
    HISTORY_LIMIT,
    IDENTITY_SHARES,
    OUTAGES,
    BudgetBounds,
    BudgetSet,
    Envelope,
    KeyBounds,
    Limited,
    SetBudget,
)
from raftcoord.commands.refusals import refuse
from raftcoord.errors import LimitReached, Malformed
from raftcoord.machine.resource import Resource, handles
from raftcoord.machine.store.accounts import Account
from raftcoord.machine.store.tables import Store
from raftcoord.shared.kinds import LIMITS

MEMORY: Final = "memory"
HISTORY: Final = "history"
NAMES: Final[tuple[Limited, ...]] = tuple(LIMITS)
SHARE: Final = 8
RESERVE_PERCENT: Final = 10
RESERVED_FOR: Final = frozenset(("locks", "sessions"))
PRESSURE_PERCENT: Final = 75
"""Use of a feature's space from which finished transactions shrink, if the operator allows it."""
OVERDRAWN_PERCENT: Final = 125
"""Use of the budget from which votes are stored without their results. Results can make an admitted
saga 25 times as large, and a node that runs out of memory would lose more."""
RETRY_AFTER: Final = 60
"""Seconds. Space returns only as records expire or are released."""
BUFFER_DIVISOR: Final = 8
MIN_BUFFER: Final = 4 << 20
"""Bytes. A smaller history would lose even a current watcher in a burst of the largest values."""

_SAFE_PERCENT: Final = (100 - RESERVE_PERCENT) * SHARE // (SHARE + 1) - 1
"""Use of a limit up to which no share can be too large. One point allows for rounding."""
_COUNTERS: Final[dict[str, str]] = {name: f"limit:{name}" for name in NAMES}
_BUDGET: Final = _COUNTERS[MEMORY]
_SHRINK: Final = "shrink"


class Usage(Struct, frozen=True, gc=False):
    """Memory use of one feature, in bytes.

    Args:
        limit: its own limit; None if only the budget limits it.
        free: space left for it under both its limit and the budget; None if it has neither.
        owners: owner → bytes; see `Budget.counts_identities`. This is the live index, so do not
            iterate across a pause.
    """

    name: str
    used: int
    rows: int
    limit: int | None
    free: int | None
    owners: Mapping[str, int]


class Share(NamedTuple):
    """Use of one limit by one identity, in bytes.

    Args:
        limit_name: "memory" or the name of a feature.
        free: space left under the limit.
    """

    identity: str
    limit_name: str
    held: int
    free: int


def set_default_budget(store: Store) -> None:
    """Give a new cluster its budget."""
    store.set(store.counters, _BUDGET, BudgetBounds.MEMORY_LIMITS[MEMORY])


class Budget(Resource):
    """The limits, and the rule by which they reject commands. It applies from level 4 on.

    Attributes:
        on_rejection: may free space after a command was rejected at a limit. Space that the command
            itself had freed is rolled back.
        on_change: called after an operator has changed the limits.
        has_access_control: returns whether access control is on.
    """

    def __init__(self, store: Store) -> None:
        self._store = store
        self.on_rejection: Callable[[], None] = lambda: None
        self.on_change: Callable[[], None] = lambda: None
        self.has_access_control: Callable[[], bool] = lambda: False

    # Reads.

    @property
    def used(self) -> int:
        """Bytes in all tables."""
        return self._store.bytes

    @property
    def counts_identities(self) -> bool:
        """Whether shares go by identity, instead of by the owners that each feature defines."""
        return self.has_access_control() and self._store.level >= IDENTITY_SHARES

    @property
    def identities(self) -> Mapping[str, int]:
        """Identity → its bytes in all features; empty unless `counts_identities`."""
        return self._store.by_identity() if self.counts_identities else {}

    @property
    def is_chosen(self) -> bool:
        """Whether the cluster has a budget, or an operator has decided against one."""
        return _BUDGET in self._store.counters

    @property
    def shrinks(self) -> bool:
        """Whether the oldest finished transactions may shrink under pressure."""
        return bool(self._store.counters.get(_SHRINK))

    @property
    def names(self) -> list[Limited]:
        """The limits that can be set at the cluster's feature level."""
        return [name for name in NAMES if name != HISTORY or self._store.level >= HISTORY_LIMIT]

    def limit(self, name: str) -> int | None:
        """Return the budget or another limit in bytes, or None if there is none."""
        counters = self._store.counters
        if (chosen := counters.get(_COUNTERS.get(name, ""))) is not None:
            return chosen or None
        if name == HISTORY:
            return self.buffer_size(KeyBounds.KEY_HISTORY_BYTES)
        return BudgetBounds.MEMORY_LIMITS.get(name) if _BUDGET in counters else None

    def buffer_size(self, most: int) -> int:
        """Return the bytes for a buffer of recent changes: a share of the budget, up to `most`."""
        budget = self._store.counters.get(_BUDGET)
        if not budget or budget >= most * BUFFER_DIVISOR or self._store.level < HISTORY_LIMIT:
            return most
        return max(budget // BUFFER_DIVISOR, MIN_BUFFER)

    def free(self, name: str) -> int | None:
        """Return the bytes that a feature may still take, or None if nothing limits it."""
        reserved = name in RESERVED_FOR
        tightest = self._tightest(self._store.account(name), reserved, guaranteed=reserved)
        return None if tightest is None else max(tightest[0], 0)

    def largest_space(self, name: str) -> int:
        """Return the bytes that a feature could take in an empty cluster, or else by default."""
        budget = self.limit(MEMORY)
        limits = (self.limit(name), budget and budget - self._reserve())
        return min(filter(None, limits), default=BudgetBounds.MEMORY_LIMITS[name])

    def has_used_share(self, name: str, owner: str, identity: str) -> bool:
        """Return whether a caller, as this owner or identity, may add no more to a feature."""
        if self.counts_identities:
            return any(
                held >= SHARE * free for _, held, free in self._shares(identity, name, False)
            )
        free = self.free(name)
        return free is not None and self._store.account(name).by_owner.get(owner, 0) >= SHARE * free

    def is_exceeded(self) -> bool:
        """Return whether the state is larger than the budget."""
        return 0 < self._store.counters.get(_BUDGET, 0) < self._store.bytes

    def is_overdrawn(self) -> bool:
        """Return whether essential commands have taken the state far beyond the budget."""
        budget = self.limit(MEMORY)
        return budget is not None and self.used * 100 > budget * OVERDRAWN_PERCENT

    def is_under_pressure(self, name: str) -> bool:
        """Return whether a feature has used `PRESSURE_PERCENT` of the space open to it."""
        used, free = self._store.account(name).bytes, self.free(name)
        return free is not None and used * 100 >= (used + free) * PRESSURE_PERCENT

    def usage(self) -> list[Usage]:
        """Return the use of each feature."""
        found = []
        for name, account in self._store.accounts.items():
            rows = sum(len(it) for it in self._store.tables.values() if it.account is account)
            limit, free = self.limit(name), self.free(name)
            owners = account.by_identity if self.counts_identities else account.by_owner
            found.append(Usage(name, account.bytes, rows, limit, free, owners))
        return found

    def largest_shares(self) -> Iterator[Share]:
        """Yield the share of the largest identity under each limit, if `counts_identities`."""
        if not self.counts_identities:
            return
        store = self._store
        limits = [(MEMORY, self.identities, self._free_in_budget(False))]
        limits += [(it.name, it.by_identity, self._free_in(it)) for it in store.accounts.values()]
        for name, held, free in limits:
            if held and free is not None:
                identity = max(held, key=held.__getitem__)
                yield Share(identity, name, held[identity], max(free, 0))

    # Admission.

    def is_far_from_limits(self) -> bool:
        """Return whether `check` would accept the current command, whoever owns the bytes.

        That is so if even an owner of everything would leave enough free, outside the reserve.
        """
        store = self._store
        budget = store.counters.get(_BUDGET)
        if budget and store.bytes * 100 > budget * _SAFE_PERCENT:
            return False
        for name in store.grown:
            limit = self.limit(name)
            if limit is not None and store.accounts[name].bytes * 100 > limit * _SAFE_PERCENT:
                return False
        return True

    def check(self, caller: str) -> None:
        """Raise LimitReached if the current command has added more than a limit allows."""
        grown = self._store.grown
        reserved = not RESERVED_FOR.isdisjoint(grown)
        if self.counts_identities:
            # The caller does not pay for every row: it may use another identity's session.
            for identity in {caller: None} | self._store.payers:
                for name in grown:
                    for limited, share, free in self._shares(identity, name, reserved):
                        if share > SHARE * free:
                            raise self._rejection(name, limited, identity, free)
            return
        for name, owner in grown.items():
            account = self._store.accounts[name]
            held = account.bytes if owner is None else account.by_owner.get(owner, 0)
            guaranteed = self._is_guaranteed(name, held, reserved)
            tightest = self._tightest(account, reserved, guaranteed=guaranteed)
            if tightest is None:
                continue
            free, limited = tightest
            if held > SHARE * free:
                raise self._rejection(name, limited, owner, free)

    def exhausted(self, name: str) -> LimitReached:
        """Return the error for a feature that has no `free` space."""
        tightest = self._tightest(self._store.account(name), False, guaranteed=False)
        assert tightest is not None
        return self._rejection(name, tightest[1], None, 0)

    def _rejection(self, feature: str, limited: str, owner: str | None, free: int) -> LimitReached:
        is_share = free > 0
        return refuse(
            LimitReached,
            field=feature,
            limit=self.limit(limited),
            name=limited,
            owner=owner if is_share else None,
            reason="share" if is_share else "memory",
            retry_after=RETRY_AFTER,
        )

    def _shares(self, identity: str, name: str, reserved: bool) -> Iterator[tuple[str, int, int]]:
        """Yield each limit on a feature, with an identity's bytes and the free bytes under it.

        Args:
            reserved: the command has also added a lock or a session.
        """
        store = self._store
        account = store.accounts[name]
        held = account.by_identity.get(identity, 0)
        if (free := self._free_in(account)) is not None:
            yield name, held, free
        # A lock takes its idempotency key into the reserve, but a flood of keys must not fill that.
        guaranteed = self._is_guaranteed(name, held, reserved) and store.level >= OUTAGES
        reserved = name in RESERVED_FOR or (reserved and held * SHARE <= self._reserve())
        if (free := self._free_in_budget(reserved)) is None:
            return
        held = store.bytes_of(identity)
        if guaranteed and held > SHARE * free:
            # The workers of an identity whose runs fill the budget need sessions to finish them.
            taken = sum(store.accounts[it].by_identity.get(identity, 0) for it in RESERVED_FOR)
            if taken <= SHARE * self._free_in_reserve():
                return
        yield MEMORY, held, free

    def _is_guaranteed(self, name: str, held: int, reserved: bool) -> bool:
        """Return whether an owner of these bytes in a feature gets the reserve beyond the budget.

        A lock takes its idempotency key along, but a flood of locks must not take any number.
        """
        return name in RESERVED_FOR or (reserved and held <= self._reserve())

    def _tightest(
        self, account: Account, reserved: bool, *, guaranteed: bool
    ) -> tuple[int, str] | None:
        """Return the free bytes under the tighter of the two limits, and that limit's name.

        Args:
            reserved: the reserve counts as free, as far as the state is within the budget.
            guaranteed: it counts even beyond that.
        """
        free, own = self._free_in_budget(reserved), self._free_in(account)
        if free is not None and guaranteed and self._store.level >= OUTAGES:
            free = max(free, self._free_in_reserve())
        if free is not None and (own is None or free < own):
            return free, MEMORY
        return None if own is None else (own, account.name)

    def _free_in(self, account: Account) -> int | None:
        """Return the free bytes under a feature's own limit, or None if it has none."""
        limit = self.limit(account.name)
        return None if limit is None else limit - account.bytes

    def _free_in_budget(self, reserved: bool) -> int | None:
        """Return the free bytes under the budget, if any; with the reserve if `reserved`."""
        store = self._store
        budget = store.counters.get(_BUDGET)
        if not budget:
            return None
        if reserved:
            return budget - store.bytes
        reserve = self._reserve()
        if self.counts_identities:
            # Locks and sessions fill the reserve first. Otherwise an identity that leaks locks
            # would leave the others only the reserve, and so no space for keys or transactions.
            reserve = max(self._free_in_reserve(), 0)
        return budget - reserve - store.bytes

    def _free_in_reserve(self) -> int:
        """Return the bytes of the reserve that sessions and locks have not taken."""
        return self._reserve() - sum(self._store.accounts[it].bytes for it in RESERVED_FOR)

    def _reserve(self) -> int:
        budget = self._store.counters.get(_BUDGET, 0)
        return budget - budget * (100 - RESERVE_PERCENT) // 100

    # Commands.

    @handles(SetBudget)
    def set(self, command: SetBudget, envelope: Envelope) -> BudgetSet:
        """Change the limits."""
        store, lowest, highest = (
            self._store,
            BudgetBounds.MEMORY_LIMIT_MIN,
            BudgetBounds.MEMORY_LIMIT_MAX,
        )
        for name, limit in command.limits.items():
            if limit and not lowest <= limit <= highest:
                raise refuse(Malformed, field=name, reason="memory-limit")
        for name, limit in command.limits.items():
            chosen = BudgetBounds.MEMORY_LIMITS.get(name, 0) if limit is None else limit
            if name == HISTORY and limit is None:
                store.unset(store.counters, _COUNTERS[name])  # so that it follows the budget
            else:
                store.set(store.counters, _COUNTERS[name], chosen)
        if command.shrink is not None:
            store.set(store.counters, _SHRINK, int(command.shrink))
        self.on_change()
        limits = {name: limit for name in self.names if (limit := self.limit(name)) is not None}
        return BudgetSet(limits, self.shrinks)
