"""Accounts and revoked certificates. Only administrators may use these. Each method is a plan (see `_cluster.py`)."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, Literal, TypedDict

from ._buckets import BaseClient, check_name, text_or_bytes
from ._changes import json_key
from ._cluster import Plan, Request
from ._http import Response
from ._json import to_json
from ._methods import checked, method
from ._options import NO_CONDITION, as_list, check_names, check_type
from ._strong import condition_headers
from ._values import Key, parse_time, time_text


@checked
@dataclass(frozen=True)
class Right:
    """The right to use the keys of a bucket that begin with `prefix`. The bucket `"*"` stands for all buckets."""

    bucket: str
    may: Literal["read", "write"]
    """Writing includes reading."""
    prefix: Key = ""


class AccountLimits(TypedDict, total=False):
    """How much of each node an account may use: requests and bytes per second, and open connections."""

    requests: int
    bytes: int
    connections: int


@dataclass(frozen=True)
class Account:
    """An account, as a node has returned it."""

    name: str
    rights: list[Right]
    admin: bool
    """Whether it may do everything."""
    monitor: bool
    """Whether it may see metrics and the state of the cluster."""
    limits: AccountLimits
    expires: datetime | None
    expired: bool
    etag: str | None = None
    """For `if_match`. `None` in a list."""
    token: str | None = field(default=None, repr=False)
    """The token, if this call has made it. No node can show it again."""
    unreached: list[str] = field(default_factory=list)
    """The nodes that have not confirmed this call's change. They use the earlier state until they hear of it."""


class Accounts(BaseClient):
    """The methods of a client for administrators."""

    @method
    def put_account(
        self,
        name: str,
        rights: Iterable[Right] = (),
        *,
        admin: bool = False,
        monitor: bool = False,
        limits: AccountLimits | None = None,
        expires: datetime | None = None,
        if_match: str | None = NO_CONDITION,
        if_absent: bool = False,
    ) -> Plan[Account]:
        """Creates an account, or replaces all its settings. Only a new account has a `token`.

        `if_match` and `if_absent` are as in `Bucket.put`. After an `OutcomeUnknownError`, an account may exist whose
        token nobody has: use `replace_token`.
        """
        check_names("AccountLimits", limits or {}, AccountLimits.__optional_keys__)
        rights = as_list(rights, "the rights")
        for one in rights:
            check_type(one, Right, "each of the rights", "a Right")
        document = {
            "rights": [{"bucket": one.bucket, "may": one.may, "prefix": json_key(one.prefix)} for one in rights],
            "admin": admin,
            "monitor": monitor,
            "limits": limits,
            "expires": time_text(expires) if expires else None,
        }
        headers = {"content-type": "application/json", **condition_headers(None, if_match, if_absent)}
        if if_match is not None and not if_match.isprintable():
            raise ValueError("if_match cannot be sent as an HTTP header. Nothing was written")
        content = to_json(document)
        return self._account(Request(f"put account {name}", "PUT", path_of(name), True, {}, headers, content))

    @method
    def account(self, name: str) -> Plan[Account]:
        """Returns an account. If there is none, the error has the status 404."""
        return self._account(Request(f"get account {name}", "GET", path_of(name)))

    @method
    def accounts(self) -> Plan[list[Account]]:
        """Returns all accounts, sorted by name."""
        return [account_of(members) for members in (yield from self._list("accounts", "/v1/accounts"))]

    @method
    def replace_token(self, name: str) -> Plan[Account]:
        """Gives an account a new `token`. The old one ends at once."""
        return self._account(Request(f"replace the token of {name}", "POST", path_of(name), True, {"op": "token"}))

    @method
    def delete_account(self, name: str) -> Plan[list[str]]:
        """Removes an account, and returns the nodes that have not confirmed it. If there is none, the status is 404."""
        request = Request(f"delete account {name}", "DELETE", path_of(name), True)
        return unreached((yield from self._cluster.send(request, self._cluster.end())))

    @method
    def revoke(self, serial: str) -> Plan[list[str]]:
        """Revokes the certificate with this serial number for good. Returns the nodes that have not confirmed it."""
        digits = serial.replace(":", "")
        if not re.fullmatch(r"[0-9a-fA-F]+", digits):
            raise ValueError("a serial number has only hexadecimal digits. `annulus cert list` shows it")
        request = Request(f"revoke certificate {serial}", "PUT", f"/v1/revocations/{digits}", True, is_idempotent=True)
        return unreached((yield from self._cluster.send(request, self._cluster.end())))

    @method
    def revocations(self) -> Plan[list[dict[str, Any]]]:
        """Returns the revoked certificates: each one's `serial`, and when it was `revoked`."""
        return self._list("revocations", "/v1/revocations")

    def _account(self, request: Request) -> Plan[Account]:
        response = yield from self._cluster.send(request, self._cluster.end())
        return account_of(response.json(), etag=response.headers.get("etag"), unreached=unreached(response))


def path_of(name: str) -> str:
    check_name("account", name)
    return f"/v1/accounts/{name}"


def account_of(members: Mapping[str, Any], **from_headers: Any) -> Account:
    limits: Any = {name: limit for name, limit in members["limits"].items() if limit is not None}
    return Account(
        name=members["account"],
        rights=[Right(one["bucket"], one["may"], text_or_bytes(one["prefix"])) for one in members["rights"]],
        admin=members["admin"],
        monitor=members["monitor"],
        limits=limits,
        expires=parse_time(members["expires"]),
        expired=members["expired"],
        token=members.get("token"),
        **from_headers,
    )


def unreached(response: Response) -> list[str]:
    return response.headers.get("annulus-unreached", "").replace(",", " ").split()
