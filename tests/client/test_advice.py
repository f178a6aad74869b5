"""The advice in an argument error must be safe to follow."""

from datetime import timedelta
from uuid import uuid4

import pytest

from raftcoord.client.options import parse_lock_options


def advice(*names, **options):
    with pytest.raises(TypeError) as caught:
        parse_lock_options(names, options)
    return str(caught.value)


@pytest.mark.parametrize(
    "second", [10, 0.5, timedelta(seconds=10), uuid4()], ids=lambda value: type(value).__name__
)
def test_second_argument_of_lock_is_not_to_be_converted_to_another_name(second):
    text = advice("a", second)
    assert "ttl=" in text
    assert "str()" not in text


def test_str_is_advised_only_if_it_gives_the_same_name_in_every_process():
    assert all("str()" in advice(name) for name in (7, uuid4()))
    assert not any("str()" in advice(name) for name in (object(), advice, 1.0, True))


def test_blocking_acquire_is_not_to_be_replaced_with_a_call_that_fails_silently():
    text = advice("a", blocking=True)
    assert "wait=None" in text
    assert "try_lock" not in text
