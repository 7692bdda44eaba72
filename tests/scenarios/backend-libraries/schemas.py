"""Prints the JSON schemas of each method's last parameter and result, for types.test.mjs."""

import json
import re
from collections.abc import Mapping
from types import NoneType, UnionType
from typing import Any, Literal, Union, get_args, get_origin, get_type_hints, is_typeddict

from tidings import Api, AsyncApi

PRIMITIVES = {str: "string", int: "integer", bool: "boolean", NoneType: "null", Any: "any"}


def schema_of(hint):
    origin, args = get_origin(hint), get_args(hint)
    if is_typeddict(hint):
        properties = {name: schema_of(it) for name, it in get_type_hints(hint).items()}
        return {"type": "object", "properties": properties, "required": list(hint.__required_keys__)}
    if origin in (Union, UnionType):
        return {"oneOf": [schema_of(it) for it in args]}
    if origin is Literal:
        return schema_of(type(args[0]))
    if origin in (dict, Mapping):
        return {"type": "object"}
    return {"items": schema_of(args[0])} if origin else {"type": PRIMITIVES[hint]}


def methods_of(api):
    for name, method in vars(api).items():
        if not name.startswith("_") and not name.endswith(("close", "stream", "offset")):
            *_, parameter, result = get_type_hints(method).values()
            camel_case = re.sub("_(.)", lambda match: match[1].upper(), name)
            yield camel_case, {"input": schema_of(parameter), "output": schema_of(result)}


print(json.dumps([dict(methods_of(api)) for api in (Api, AsyncApi)]))
