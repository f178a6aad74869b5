"""A value that arrives with another type is rejected by keys, and sent with a warning elsewhere."""

import cProfile
import warnings
from dataclasses import dataclass
from datetime import UTC, date, datetime
from decimal import Decimal
from enum import Enum, IntEnum
from typing import Any
from uuid import UUID

import pytest

from raftcoord.client import Client, Malformed, StepRefused, json_values
from tests.client import harness
from tests.client.harness import Driver, listed_transactions
from tests.client.sagas.helpers import Order

PRICE = {"price": Decimal("10")}
Size = Enum("Size", {"LARGE": 3})


@dataclass
class Line:
    pieces: int


CONVERTED = [
    (Decimal("10"), "10"),
    (UUID(int=1), "00000000-0000-0000-0000-000000000001"),
    (date(2026, 11, 24), "2026-11-24"),
    ({7}, [7]),
    (Size.LARGE, 3),
    (Line(2), {"pieces": 2}),
]
ZONED_TIME = datetime(2026, 11, 24, tzinfo=UTC)
CHANGED_BY_JSON = [
    (b"bolt", "bytes", "Ym9sdA=="),
    (float("nan"), "nan", None),
    ({7: 1}, "int key 7", {"7": 1}),
    (Line(b"2"), "bytes", {"pieces": "Mg=="}),
]


@pytest.mark.parametrize(("value", "arrived"), CONVERTED)
def test_meta_is_sent_with_a_warning(client: Client, value: Any, arrived: Any) -> None:
    with pytest.warns(UserWarning, match="meta") as seen:
        run = Order("x", x=[lambda message: message.meta]).run(client, {"a": [value]})
    assert run.results == {"x": {"a": [arrived]}}
    (warning,) = seen
    assert f"meta['a'][0] has the type {type(value).__name__}," in str(warning.message)
    assert f"arrives as {type(arrived).__name__}:" in str(warning.message)
    assert warning.filename == __file__
    with pytest.raises(Malformed, match=type(value).__name__):
        client.keys.put("a", [value])


@pytest.mark.parametrize(("value", "arrived"), [*CONVERTED, (ZONED_TIME, "2026-11-24T00:00:00Z")])
def test_result_is_sent_with_a_warning(client: Client, value: Any, arrived: Any) -> None:
    with pytest.warns(UserWarning, match=r"x: result\['a'\] .* arrives as") as seen:
        run = Order("x", x=[{"a": value}]).run(client)
    assert (run.results, len(seen)) == ({"x": {"a": arrived}}, 1)


@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize(("value", "cause", "changed"), CHANGED_BY_JSON)
def test_a_result_that_json_would_change_commits_but_cannot_be_read(
    client: Client, value: Any, cause: str, changed: Any
) -> None:
    def read(results: dict[str, Any]) -> int:
        for reader in (results.__getitem__, results.get, (results | {}).get):
            with pytest.raises(Malformed, match=rf"step x .*result\['a'\].*{cause}"):
                reader("x")
        assert results.get("other") is None
        return 1

    order = Order("xb", x=[{"a": value}], b=[lambda message: read(message.results)])
    run = order.run(client)
    assert (run.decision, run.results, run.dropped_results) == ("commit", {"b": 1}, ["x"])
    elsewhere = client.attach(run.id)
    elsewhere.wait(0)
    read(elsewhere.results)
    stored = client.transaction_state(run.id)["participants"]["x"]["result"]
    assert stored["value"] == {"a": changed}, "an operator may need it"


def test_a_dropped_result_names_the_cause_and_is_none_for_get(client: Client) -> None:
    results = Order("x", x=[object()]).run(client).results
    assert results.get("x") is None
    with pytest.raises(KeyError, match="not JSON"):
        results["x"]


@pytest.mark.parametrize(("value", "cause", "changed"), CHANGED_BY_JSON)
def test_a_vote_rejects_a_result_that_json_would_change(
    driver: Driver, value: Any, cause: str, changed: Any
) -> None:
    async def scenario(d: Driver) -> None:
        run = await d.call(d.client.saga({"a": None}))
        with pytest.raises(Malformed, match=cause):
            await d.call(run.vote("a", result=value))
        assert await d.call(run.wait(0)) is None

    driver.run(scenario)


@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize("value", [b"bolt", float("nan"), {7: 1}, ZONED_TIME])
def test_meta_that_a_node_rejects_is_named(client: Client, value: Any) -> None:
    meta = {**PRICE, "a": value}
    with pytest.raises(Malformed, match=r"meta\['a'\] (has|is) "):
        Order().run(client, meta)
    body = {"participants": ["a"], "timeout": 1, "meta": meta}
    with pytest.raises(Malformed, match="JSON cannot represent"):
        client._core.request("POST", "/v1/transactions", body)


@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize("value", [object(), 1 << 70])
def test_meta_that_cannot_be_encoded_gets_no_warning(client: Client, value: Any) -> None:
    with pytest.raises(Malformed, match="meta"):
        Order().run(client, {**PRICE, "a": value})


@pytest.mark.parametrize("key", [("bolt", "east"), None, True, frozenset()])
def test_a_result_with_any_key_does_not_prevent_the_vote(client: Client, key: Any) -> None:
    order = Order("x", x=[{key: 2}])
    run = order.run(client, wait=0)
    assert (run.decision, run.dropped_results, order.calls) == ("commit", ["x"], "x")


@pytest.mark.filterwarnings("error")
def test_values_that_keys_accept_get_no_warning(client: Client) -> None:
    value = {"a": (1, 2.5, None, True, IntEnum("Rank", "FIRST").FIRST), "b": {"ä": []}}
    client.keys.put("a", value)
    run = Order("x", x=[value]).run(client, value)
    assert run.results["x"] == client.keys.get("a")


def test_a_recorded_error_omits_the_secrets_in_urls(client: Client) -> None:
    error = OSError("503 for url 'https://ann:hunter2@pay.example/charges?api_key=sk_1'")
    error.add_note("see https://pay.example/logs?token=sk_2")
    order = Order("x", options={"retry_interval": 0.01}, x=[error, 1])
    (attempt,) = order.run(client).attempts["x"]
    assert "pay.example/charges" in attempt["text"]
    assert [word for word in ("hunter2", "sk_1", "sk_2") if word in attempt["text"]] == []


def test_each_call_with_a_value_warns_at_its_line(driver: Driver) -> None:
    async def scenario(d: Driver) -> None:
        client = d.client
        with warnings.catch_warnings(record=True, action="always") as seen:
            for begin in (client.saga, client.tcc, client.send):
                run = await d.call(begin({"a": None}, meta=PRICE))
            run = await d.call(client.saga({"a": None}))
            await d.call(run.vote("a", result=PRICE))
            await d.call(client.once("report", slot="today", meta=PRICE))
            client.transaction(["a"], meta=PRICE)
            client.lock("a", meta=PRICE)
            for _ in range(2):  # the second finds its options in a cache
                async with d.inside(client.election("a").lead(value=Decimal(1))) as term:
                    await d.call(term.proclaim(PRICE))
            async with d.inside(client.ring("a").join("a", meta=PRICE)) as member:
                await d.call(member.update(meta=PRICE))
        files = [one.filename for one in seen if "Decimal" in str(one.message)]
        assert len(files) == 13
        assert set(files) <= {__file__, harness.__file__}  # the driver awaits the coroutines

    driver.run(scenario)


@pytest.mark.filterwarnings("error")
def test_a_warning_that_is_an_error_prevents_the_begin(client: Client) -> None:
    with pytest.raises(UserWarning, match="Decimal"):
        Order().run(client, PRICE)
    assert listed_transactions(client) == []


@pytest.mark.filterwarnings("error")
def test_a_vote_counts_although_warnings_are_errors(
    driver: Driver, caplog: pytest.LogCaptureFixture
) -> None:
    async def scenario(d: Driver) -> None:
        order = Order("xb", x=[PRICE], b=[StepRefused(PRICE)])
        run = await d.call(order.run(d.client))
        assert (order.calls, run.results) == ("xbBX", {name: {"price": "10"} for name in "xb"})
        assert caplog.text.count("result['price'] has the type Decimal") == 2

    driver.run(scenario)


def test_a_warning_is_shown_once_and_remembered_within_a_bound(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(json_values, "MAX_SHOWN", 5)
    with warnings.catch_warnings(record=True, action="default") as seen:
        for name in "aaabcdefa":
            client.lock("a", meta={name: Decimal(1), "other": Decimal(2)})
    assert "".join(str(one.message)[len("meta['")] for one in seen) == "abcdefa"


def test_a_copy_visits_plain_scalars_without_a_call_and_shares_no_container() -> None:
    value = {"scalars": ["a", 1, 0.5, True, None], "nested": {"name": "b"}}
    with cProfile.Profile(builtins=False) as profile:
        copy = json_values.copy_json(value, pytest.fail)
    functions = [one for one in profile.getstats() if not isinstance(one.code, str)]  # not built in
    own = [one for one in functions if one.code.co_filename == json_values.__file__]
    assert copy == value
    assert copy["scalars"] is not value["scalars"]
    assert copy["nested"] is not value["nested"]
    assert sum(one.callcount for one in own) == 3
