"""The functions of the shop's `payments`, as requests to the provider at $PROVIDER."""

import os
from types import SimpleNamespace

import httpx

_provider = httpx.AsyncClient(base_url=os.environ["PROVIDER"], timeout=60, trust_env=False)


class AlreadyRefunded(Exception):
    pass


async def call(name, **arguments):
    body = {key: str(value) for key, value in arguments.items()}
    response = await _provider.post(f"/{name}", json=body)
    return response.raise_for_status().json(object_hook=lambda fields: SimpleNamespace(**fields))


async def create(order, account, amount, *, key, reference):
    await call("create", order=order, account=account, key=key, reference=reference)


async def find(*, reference):
    return await call("find", reference=reference)


async def get(payment_id):
    payment = await call("get", payment=payment_id)
    return payment and SimpleNamespace(**{"refund_key": None, **vars(payment)})


async def refund(payment_id, *, key):
    if await call("refund", payment=payment_id, key=key) == "already refunded":
        raise AlreadyRefunded(payment_id)
