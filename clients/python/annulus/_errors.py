"""The exceptions. Each says what failed, what became of the data, and what to do."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Literal

if TYPE_CHECKING:
    from ._values import Entry

Outcome = Literal["none", "unknown"]

CONSEQUENCES = {
    None: "",
    "none": " Nothing was written.",
    "unknown": " The write may or may not have taken effect: read the key, then decide.",
}


class AnnulusError(Exception):
    """A request failed. All exceptions of this library are of this class."""

    type: str | None = None
    """The type in the node's problem document, such as `urn:annulus:problem:quorum-unreachable`. `docs/errors.md`
    lists them. `None` if no node answered."""
    title: str = ""
    """What kind of problem it is, for people."""
    detail: str = ""
    """What happened in this case, for people."""
    status: int | None = None
    """The HTTP status, if a node answered."""
    request_id: str | None = None
    """The ID of the failed request in the node's logs, if a node answered."""
    outcome: Outcome | None = None
    """What became of a write. `"none"`: nothing was written, and nothing will be. `"unknown"`: the write may have
    taken effect, or may still do so. `None` for a read."""
    problem: Mapping[str, Any] = {}
    """The whole problem document, with members such as `required` and `answered`."""

    @property
    def line(self) -> int | None:
        """The line of an atomic batch that is invalid, or whose condition has failed. The first one is 1."""
        return self.problem.get("line")


class OutcomeUnknownError(AnnulusError):
    """A write was not acknowledged, but it may have taken effect. Read the key, then decide."""


class ConditionFailedError(AnnulusError):
    """The key has changed since it was read, or it is not absent. Nothing was written."""


class UnauthenticatedError(AnnulusError):
    """The client has no token or certificate that the node accepts. Nothing was written."""


class ForbiddenError(AnnulusError):
    """The account does not have the right to do this. Nothing was written."""


class StandbyError(AnnulusError):
    """The bucket is a standby of another cluster. Nothing was written. Write there, or promote the link."""


class TokenTooOldError(AnnulusError):
    """A change feed cannot continue, because the nodes no longer know what followed. Read the bucket again."""


class LockTimeoutError(AnnulusError):
    """A lock was not acquired before the timeout."""


class LockLostError(AnnulusError):
    """A lock was lost before its release. Others may have held it since."""


class SiblingsError(AnnulusError):
    """The key has several values that were written concurrently, and the bucket has no merge function."""

    def __init__(self, entry: Entry) -> None:
        super().__init__(entry)
        self.entry = entry
        """All values, and the context to replace them with one."""

    def __str__(self) -> str:
        return (
            f"{self.entry.name} has {len(self.entry.versions)} values that were written concurrently, and its bucket "
            "has no merge function. Nothing is lost. Pass merge= to client.bucket(). Or choose from "
            "error.entry.versions, and put the result with context=error.entry.context"
        )


class BatchError(AnnulusError):
    """Some keys of a `get_many`, `read_many`, `put_many` or `delete_many` failed. The other keys succeeded."""

    def __init__(self, operation: str, bucket: str, keys: int, errors: Mapping[Any, AnnulusError]) -> None:
        super().__init__(operation, bucket, keys, errors)
        self.errors = errors
        """Why each of these keys failed."""

    def __str__(self) -> str:
        operation, bucket, keys, errors = self.args
        return (
            f"{operation} failed for {len(errors)} of {keys} keys of {bucket}. error.errors has the reason for each. "
            f"The first one: {next(iter(errors.values()))}"
        )


def error_for(
    operation: str,
    problem: Mapping[str, Any],
    status: int | None,
    outcome: Outcome | None,
    where: str = "",
    *,
    request_id: str | None = None,
) -> AnnulusError:
    """Creates the exception for a problem document, or for a similar description of a request without an answer."""
    cls = AnnulusError
    if outcome == "unknown":
        cls = OutcomeUnknownError
    elif status == 401:
        cls = UnauthenticatedError
    elif status == 403:
        cls = ForbiddenError
    elif problem.get("type") == "urn:annulus:problem:standby":  # Other problems have the status 409, too.
        cls = StandbyError
    elif status == 412:
        cls = ConditionFailedError
    elif status == 410:
        cls = TokenTooOldError
    title, detail = str(problem.get("title", "")), str(problem.get("detail", ""))
    reason = ": ".join(filter(None, [title, detail]))
    error = cls(f"{operation} failed: {reason}{where and f' ({where})'}.{CONSEQUENCES[outcome]}")
    error.type, error.title, error.detail = problem.get("type"), title, detail
    error.status, error.outcome, error.problem = status, outcome, problem
    error.request_id = request_id
    return error
