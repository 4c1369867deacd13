"""A client of annulus, a replicated key-value store.

>>> from annulus import Client
>>> carts = Client("http://127.0.0.1:8101").bucket("carts")
"""

from ._accounts import Account, AccountLimits, Right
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
    OutcomeUnknownError,
    SiblingsError,
    TokenTooOldError,
    UnauthenticatedError,
)
from ._values import Entry, Version

__version__ = "0.1.0"

__all__ = [
    "Account",
    "AccountLimits",
    "AnnulusError",
    "AsyncBucket",
    "AsyncChanges",
    "AsyncClient",
    "AsyncCounterBucket",
    "AsyncMapBucket",
    "AsyncSetBucket",
    "BatchError",
    "Bucket",
    "Change",
    "Changes",
    "Client",
    "ConditionFailedError",
    "CounterBucket",
    "Entry",
    "ForbiddenError",
    "MapBucket",
    "OutcomeUnknownError",
    "Right",
    "SetBucket",
    "SiblingsError",
    "TokenTooOldError",
    "UnauthenticatedError",
    "Version",
]
