"""A client of annulus, a replicated key-value store.

>>> from annulus import Client
>>> carts = Client("http://127.0.0.1:8101").bucket("carts")
"""

from ._accounts import Account, AccountLimits, Right
from ._atomic import Check, Delete, Get, Increment, Line, LineResult, Put
from ._changes import Change
from ._clients import (
    AsyncBucket,
    AsyncChanges,
    AsyncClient,
    AsyncCounterBucket,
    AsyncMapBucket,
    AsyncSetBucket,
    Bucket,
    Changes,
    Client,
    CounterBucket,
    MapBucket,
    SetBucket,
)
from ._errors import (
    AnnulusError,
    BatchError,
    ConditionFailedError,
    ForbiddenError,
    LockLostError,
    LockTimeoutError,
    OutcomeUnknownError,
    SiblingsError,
    StandbyError,
    TokenTooOldError,
    UnauthenticatedError,
)
from ._inspect import (
    Attention,
    Explanation,
    Groups,
    Hint,
    HintsFor,
    KeyGroup,
    Load,
    NodeOverview,
    NodeReport,
    Overview,
    OwnerCopy,
    PeerLag,
    Storage,
    StoredVersion,
)
from ._links import Link, Verification
from ._locks import AsyncLock, Lock
from ._tracing import Step, Timing, explaining
from ._values import Entry, Version, Written
from ._warnings import UsageWarning

__version__ = "0.1.0"

__all__ = [
    "Account",
    "AccountLimits",
    "AnnulusError",
    "AsyncBucket",
    "AsyncChanges",
    "AsyncClient",
    "AsyncCounterBucket",
    "AsyncLock",
    "AsyncMapBucket",
    "AsyncSetBucket",
    "Attention",
    "BatchError",
    "Bucket",
    "Change",
    "Changes",
    "Check",
    "Client",
    "ConditionFailedError",
    "CounterBucket",
    "Delete",
    "Entry",
    "Explanation",
    "ForbiddenError",
    "Get",
    "Groups",
    "Hint",
    "HintsFor",
    "Increment",
    "KeyGroup",
    "Line",
    "LineResult",
    "Link",
    "Load",
    "Lock",
    "LockLostError",
    "LockTimeoutError",
    "MapBucket",
    "NodeOverview",
    "NodeReport",
    "OutcomeUnknownError",
    "Overview",
    "OwnerCopy",
    "PeerLag",
    "Put",
    "Right",
    "SetBucket",
    "SiblingsError",
    "StandbyError",
    "Step",
    "Storage",
    "StoredVersion",
    "Timing",
    "TokenTooOldError",
    "UnauthenticatedError",
    "UsageWarning",
    "Verification",
    "Version",
    "Written",
    "explaining",
]
