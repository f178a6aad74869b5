"""`Saga.get` finds a run by its key."""

import pytest

from raftcoord.client import Forbidden, Malformed, StepRefused
from raftcoord.client.extensions import request
from tests.client.sagas.helpers import Order


@pytest.mark.parametrize("key", ["42", "a b+ä&c=/%2F?", "steps/an ä+order/42", "k" * 230])
def test_get_takes_the_callers_key_or_the_whole_one(driver, key):
    async def scenario(d):
        order = Order(x=[7], b=[StepRefused("no")])
        whole = f"steps/an ä+order/{key}"
        for each in key, whole:
            assert await d.call(order.get(d.client, each)) is None
        run = await d.call(order.run(d.client, key=key))
        for each in key, whole:
            found = await d.call(order.get(d.client, each))
            assert (found.id, found.finished, found.refused_by) == (run.id, True, "b")
            assert found.results == {"x": 7, "b": "no"}
        assert await d.call(Order(name="other").get(d.client, whole[:100])) is None
        d.cluster.advance(36 * 86_400)
        assert await d.call(order.get(d.client, key)) is None

    driver.run(scenario)


def test_get_calls_no_step_and_returns_a_usable_transaction(cluster):
    async def coroutine(message):
        raise AssertionError

    order = Order()
    order.step(coroutine)
    with cluster.client() as client:
        order.start(client, key="1")
        found = order.get(client, "1")
        assert (found.decision, order.calls) == (None, "")
        found.rollback()
        assert order.get(client, "1").reason == "rollback"
        with pytest.raises(Malformed, match="key"):
            order.get(client, 1)


def test_get_needs_only_the_right_to_read_its_prefix(cluster):
    order = Order(name="order", options={"prefix": "shop/"})
    with cluster.client() as anonymous:
        run = order.run(anonymous, key="1")
        begun = request(anonymous, "POST", "/v1/access:begin", {"identity": "root"})
    with cluster.client(credential=begun.value["credential"]) as root:
        rule = {"verb": "read", "kind": "transactions", "prefix": "shop/steps/order/"}
        request(root, "PUT", "/v1/roles/web", {"rules": [rule]})
        request(root, "PUT", "/v1/identities/web", {"roles": ["web"]})
        credential = request(root, "POST", "/v1/identities/web/credentials").value["credential"]
    with cluster.client(credential=credential) as web:
        assert {order.get(web, key).id for key in ("1", "shop/steps/order/1")} == {run.id}
        assert order.get(web, "2") is None
        with pytest.raises(Forbidden):
            Order(name="order").get(web, "1")
