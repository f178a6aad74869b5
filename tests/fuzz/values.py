"""Hypothesis strategies for values of a given type and for corrupted bytes."""

import zlib
from functools import cache, partial
from typing import Any

from hypothesis import strategies as st
from msgspec import NODEFAULT, Raw, UnsetType
from msgspec import inspect as types

WORDS = ("a", "b", "held", "w", "other", "n1", "ü", "", ".", "x" * 257, "a/b", "\x00")
NUMBERS = (0, 1, 2, 3, 127, 128, 255, 256, 65_535, 86_400, 1 << 32, (1 << 53) - 1, 1 << 53)
EXTREMES = (-1, (1 << 63) - 1, 1 << 63, (1 << 64) - 1)


def numbers(low: int | None = None, high: int | None = None) -> st.SearchStrategy[int]:
    """Return a strategy for integers that favours boundary values."""
    known = [it for it in (*NUMBERS, *EXTREMES) if (low or 0) <= it <= (high or (1 << 64) - 1)]
    least = -(1 << 63) if low is None else low
    most = (1 << 64) - 1 if high is None else high
    return st.sampled_from(known or [least]) | st.integers(least, most)


def _texts() -> st.SearchStrategy[str]:
    return st.sampled_from(WORDS) | st.text(max_size=12)


ANYTHING: st.SearchStrategy[Any] = st.recursive(
    st.none() | st.booleans() | numbers() | st.floats() | _texts(),
    lambda inner: (
        st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=3), inner, max_size=3)
    ),
    max_leaves=6,
)


@cache
def like(shape: Any) -> st.SearchStrategy[Any]:
    """Return a strategy for built-in values that msgspec converts to `shape`."""
    return _like(types.type_info(shape))


def _like(kind: types.Type, outer: tuple[type, ...] = ()) -> st.SearchStrategy[Any]:
    """Return the strategy for a type within the structs `outer`. A struct nests in itself once."""
    inner = partial(_like, outer=outer)
    match kind:
        case types.NoneType():
            return st.none()
        case types.BoolType():
            return st.booleans()
        case types.IntType():
            return numbers(kind.ge, kind.le)
        case types.FloatType():
            return st.sampled_from([0.0, 0.001, 1.0, 30.0, 86_400.0, 1e300]) | st.floats()
        case types.StrType():
            return _texts()
        case types.BytesType():
            return st.binary(max_size=20)
        case types.LiteralType():
            return st.sampled_from(kind.values)
        case types.ListType() | types.VarTupleType():
            return st.lists(inner(kind.item_type), max_size=4)
        case types.TupleType():
            return st.tuples(*map(inner, kind.item_types)).map(list)
        case types.DictType():
            return st.dictionaries(inner(kind.key_type), inner(kind.value_type), max_size=3)
        case types.UnionType():
            return st.one_of([inner(one) for one in kind.types])
        case types.StructType():
            return _struct(kind, outer) if outer.count(kind.cls) < 2 else st.nothing()
        case types.Metadata():
            return inner(kind.type)
        case types.CustomType() if kind.cls is Raw:
            return ANYTHING
        case types.CustomType() if kind.cls is UnsetType:
            return st.nothing()
        case types.AnyType() | types.RawType():
            return ANYTHING
    raise AssertionError(f"no values are known for {kind}")


def _struct(kind: types.StructType, outer: tuple[type, ...]) -> st.SearchStrategy[Any]:
    fields = {field.encode_name: _like(field.type, (*outer, kind.cls)) for field in kind.fields}
    if kind.array_like:
        tag = [] if kind.tag is None else [kind.tag]
        return st.tuples(*fields.values()).map(lambda found: [*tag, *found])
    needed = {
        field.encode_name
        for field in kind.fields
        if field.default is NODEFAULT and field.default_factory is NODEFAULT
    }
    tag_fields = {} if kind.tag_field is None else {kind.tag_field: st.just(kind.tag)}
    return st.fixed_dictionaries(
        {**tag_fields, **{name: fields[name] for name in fields if name in needed}},
        optional={name: fields[name] for name in fields if name not in needed},
    )


@st.composite
def damaged(draw: st.DrawFn, whole: st.SearchStrategy[bytes]) -> bytes:
    """Draw valid bytes, and replace, insert or delete bytes in up to three places."""
    data = bytearray(draw(whole))
    for _ in range(draw(st.sampled_from([0, 1, 1, 1, 2, 3]))):
        at = draw(st.integers(0, len(data)))
        data[at : at + draw(st.sampled_from([0, 1, 1, 1, 4, 1 << 20]))] = draw(
            st.binary(max_size=8)
        )
    return bytes(data)


def pieces(data: bytes) -> list[bytes]:
    """Split bytes deterministically into three pieces, as a socket might deliver them."""
    first, second = sorted(zlib.crc32(data, seed) % (len(data) + 1) for seed in (1, 2))
    return [part for part in (data[:first], data[first:second], data[second:]) if part]
