"""Follows the merged values of several paths, through the loss of nodes and of the cluster."""

from __future__ import annotations

import json
import logging
import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from . import _errors as errors
from . import _values_cache as cache
from ._flow import Emit, Flow
from ._protocol import POLL_S, Call, Pause, Protocol, Resend, Steps
from ._values_cache import Layers

_CLUSTER_WAIT_S = 3.0
_RETRY_PAUSE_S = 2.0
_REFUSALS = (errors.Forbidden, errors.LoginRequired, errors.LoginFailed)
_OUTAGES = (errors.Unreachable, errors.TooBusy, errors.OutcomeUnknown, errors.ProtocolError)
_INDEX = re.compile(r"\[[0-9]")
_log = logging.getLogger("tiebeam")


def _is_hash(value: Any) -> bool:
    digest = value.get("secret") if isinstance(value, dict) and len(value) == 1 else None
    return isinstance(digest, str) and digest.startswith("sha256:")


def _has_hash(value: Any) -> bool:
    return _is_hash(value) or (isinstance(value, dict) and any(map(_has_hash, value.values())))


def _masked(value: Any, hashes: Mapping[str, Any], at: str = "") -> Any:
    if at in hashes or not hashes or not isinstance(value, dict):
        return hashes.get(at, value)
    below = {key: f"{at}/{key.replace('~', '~0').replace('/', '~1')}" for key in value}
    return {key: _masked(value[key], hashes, pointer) for key, pointer in below.items()}


class _Map(dict[str, Any]):
    """A map that merges, unlike a secret that is one."""


def _list_name(key: str) -> str | None:
    """The list to which a key such as `hosts[0].name` belongs."""
    index = _INDEX.search(key)
    return key[: index.start()] if index else None


def _without_replaced_lists(below: _Map, given: Mapping[str, Any]) -> _Map:
    """Drops the lists that `given` has in any form. A null item only removes itself."""
    lists = {_list_name(key) for key, value in given.items() if value is not None}

    def is_replaced(key: str) -> bool:
        name = _list_name(key)
        return key in lists if name is None else name in lists or name in given

    return _Map({key: value for key, value in below.items() if not is_replaced(key)})


def _overlay(below: Any, masked: Any, plain: Any, keeps_null: bool) -> Any:
    if not isinstance(masked, dict) or _is_hash(masked):
        return plain
    merged = _without_replaced_lists(below, masked) if isinstance(below, _Map) else _Map()
    for key, value in masked.items():
        if value is None and not keeps_null:
            merged.pop(key, None)
        else:
            merged[key] = _overlay(merged.get(key), value, plain[key], keeps_null)
    return merged


class Follower:
    """The state of one `follow_values`."""

    def __init__(
        self, protocol: Protocol, paths: Sequence[str], reveal: bool, file: Path | None
    ) -> None:
        self._protocol, self._paths, self._reveal, self._file = protocol, paths, reveal, file
        self._known: dict[str, str] = {}
        self._layers: Layers = {}

    def _hides_secret(self, layers: Layers) -> bool:
        values = (plain for path, (_, plain) in layers.items() if path.startswith("app"))
        return self._reveal and any(map(_has_hash, values))

    def _discard(self) -> None:
        if self._file:
            cache.discard(self._file)

    def _read(self, budget_s: float | None = None, stale: bool = True) -> Steps[Layers]:
        query: dict[str, Any] = {"paths": self._paths, "known": self._known, "stale": stale}
        query |= {"reveal": True} if self._reveal else {}
        wait_s = POLL_S if self._known else 0
        call = Call("values", [query, wait_s], Resend.FREELY, wait_s=wait_s, budget_s=budget_s)
        try:
            answer = yield from self._protocol.run(call)
        except _REFUSALS:
            self._discard()
            raise
        layers = dict(self._layers)
        for path, entry in answer["paths"].items():
            if "value" in entry:
                layers[path] = _masked(entry["value"], entry.get("hashes", {})), entry["value"]
            elif self._known.get(path) != entry["digest"]:
                layers.pop(path, None)
        if answer["stale"] and self._hides_secret(layers):
            # A node without a master reveals nothing, but another node may have one.
            return (yield from self._read(budget_s, stale=False))
        known = {path: entry["digest"] for path, entry in answer["paths"].items()}
        is_new, self._known, self._layers = known != self._known, known, layers
        if missing := [path for path in self._paths if path not in layers]:
            self._discard()
            raise errors.InvalidParameter(f"there is nothing at {missing[0]}", cause="absent")
        if self._file and is_new:
            cache.store(self._file, answer, layers)
        return layers

    def _read_first(self) -> Steps[Layers]:
        """Without a usable cache, the cluster gets all of its usual time."""
        if not self._file:
            return (yield from self._read())
        try:
            return (yield from self._read(_CLUSTER_WAIT_S))
        except _OUTAGES as error:
            cause = f"the cluster gives no values ({error})"
        try:
            layers, age = cache.load(self._file, self._paths)
            if self._hides_secret(layers):
                raise OSError("it lacks the secrets")
        except OSError as error:
            _log.warning("cannot use the cache %s: %s", self._file, error)
            return (yield from self._read())
        _log.warning("%s, so the cache %s is used: %s", cause, self._file, age)
        return layers if self._reveal else {at: (it[0], it[0]) for at, it in layers.items()}

    def _merge(self, layers: Layers) -> str:
        """The text tells `1` from `1.0` and `True`, and gives each caller a copy."""
        merged = None
        for number, path in enumerate(self._paths):
            merged = _overlay(merged, *layers[path], keeps_null=number == 0)
        return json.dumps(merged, sort_keys=True)

    def follow(self) -> Flow[Any]:
        given = self._merge((yield from self._read_first()))
        yield Emit(json.loads(given))
        warned = None
        while True:
            try:
                merged = self._merge((yield from self._read()))
            except _REFUSALS:
                raise
            except errors.TiebeamError as error:
                cause = "" if isinstance(error, _OUTAGES) else str(error)
                if cause != warned:
                    _log.warning("the last values stay: %s", error)
                warned = cause
                yield Pause(_RETRY_PAUSE_S * (1 + self._protocol.jitter()) / 2)
                continue
            warned = None
            if merged != given:
                given = merged
                yield Emit(json.loads(given))
