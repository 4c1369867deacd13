"""Looks inside a cluster: the copies of a key, and the state of all nodes."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, fields
from datetime import datetime
from typing import Any, Literal, TypeVar

from ._values import Key, parse_time

T = TypeVar("T")


@dataclass(frozen=True)
class StoredVersion:
    """A version without its value."""

    id: str
    """The same at all owners that have this version."""
    modified: datetime
    bytes: int
    """The length of its value."""
    written_by: str
    """The node through which it was written."""
    expires: datetime | None
    state: Literal["live", "replaced", "expired"]


@dataclass(frozen=True)
class OwnerCopy:
    """What one owner has of a key."""

    node: str
    region: str
    state: Literal["current", "behind", "recovering", "unreachable"]
    versions: list[StoredVersion]
    """The latest last."""
    missing: int
    """How many writes it lacks, at least."""
    versions_omitted: int = 0
    """How many older versions are not listed."""


@dataclass(frozen=True)
class Hint:
    """The node `at` keeps writes of a key for an `owner`."""

    at: str
    owner: str


@dataclass(frozen=True)
class Explanation:
    """All copies of a key, compared with each other."""

    bucket: str
    key: Key
    partition: int
    conflicts: Literal["siblings", "lww", "counter", "set", "map"]
    owners: list[OwnerCopy]
    """In the order of the preference list."""
    hints: list[Hint]
    siblings: int
    """How many values a reader would get from all copies and hints together."""
    summary: str
    """All this in plain sentences, and what happens next."""


@dataclass(frozen=True)
class Attention:
    """Something that an operator should know."""

    severity: Literal["critical", "warning", "note"]
    kind: str
    """A fixed name, such as `node-down`."""
    nodes: list[str]
    """The nodes that it is about."""
    what: str
    advice: str


@dataclass(frozen=True)
class Load:
    """The requests for data in the last five seconds. Without requests, the latencies are `None`."""

    requests_per_second: float
    errors_per_second: float
    """Requests that failed through no fault of their client."""
    p50_ms: float | None
    p99_ms: float | None


@dataclass(frozen=True)
class Storage:
    """What a node stores, and the free space on its disk."""

    keys: int | None
    """Includes deleted and expired keys that are not removed yet. `None` if the engine cannot tell."""
    bytes: int
    free_bytes: int
    min_free_bytes: int
    """With less free space, the node stores no new values."""
    is_full: bool


@dataclass(frozen=True)
class PeerLag:
    """How a node's data differs from that of another owner, the peer."""

    name: str
    behind: int
    """Writes that the node has and the peer lacks."""
    ahead: int
    """Writes that the peer has and the node lacks."""
    partitions: int
    """The number of partitions that differ."""


@dataclass(frozen=True)
class HintsFor:
    """The hints that a node keeps for one owner."""

    owner: str
    count: int
    bytes: int


@dataclass(frozen=True)
class NodeReport:
    """What a node says about itself."""

    not_ready: str | None
    """Why it is not ready."""
    uptime_seconds: int
    load: Load
    storage: Storage
    partitions_recovering: int
    recovering: list[int]
    """The first 256 of the partitions that are recovering."""
    peers: list[PeerLag]
    """The other owners whose data differs."""
    unreached: list[str]
    """The members of the ring that it does not reach."""
    hints: list[HintsFor]
    warnings: list[str]


@dataclass(frozen=True)
class NodeOverview:
    """A member, as the answering node sees it and as it sees itself."""

    name: str
    state: Literal["alive", "suspect", "down"]
    http: str
    peer: str
    region: str
    zone: str
    capacity: float
    votes: bool
    """Whether it is one of the nodes of which a majority must agree to each change of the ring."""
    version: str
    in_ring: bool
    """Whether it stores data, or is getting its share."""
    silent_seconds: int
    """For how long the answering node has not heard it."""
    report: NodeReport | None
    """`None` if it has not answered in time."""
    problem: str | None = None
    """Why it and the answering node do not reach each other."""
    machine: str | None = None
    """The machine that it shares with other nodes, if it names one."""


@dataclass(frozen=True)
class Affected:
    """Buckets that have the same owners and settings, and so the same trouble."""

    buckets: list[str]
    """The first 256 of them."""
    buckets_omitted: int
    undeclared: bool
    """Whether the buckets without a declaration are among them. They are not named."""
    partitions: int
    """For strong buckets, all figures count groups instead."""
    unreadable: int
    below_quorum: int
    """The partitions in which a read returns a value that it finds, which may be old, and otherwise fails."""
    unwritable: int
    copies_missing: int
    fewest_copies: int
    """How many copies are left of the partition with the fewest."""
    failing_regions: list[str]
    """Other regions whose nodes cannot serve all keys."""
    what: str


@dataclass(frozen=True)
class Availability:
    """What reads and writes with the settings of their bucket can do through the node that answered."""

    severity: Literal["critical", "warning", "good"]
    summary: str
    is_readable: bool
    is_writable: bool
    copies: int
    """The number of copies of partitions that the ring has."""
    copies_missing: int
    affected: list[Affected]
    """The worst first."""
    caveats: list[str]
    """Why the answer may be inexact, or different at other nodes."""


@dataclass(frozen=True)
class Overview:
    """The whole cluster at one moment."""

    node: str
    """The node that answered."""
    cluster: str
    epoch: int
    attention: list[Attention]
    """The most urgent first. Empty if all is well."""
    load: Load
    """The sum over the nodes that have reported."""
    nodes: list[NodeOverview]
    """Sorted by name."""
    availability: Availability | None = None
    """`None` if the node knows no ring yet."""


@dataclass(frozen=True)
class LoadSample:
    """The requests for data in one step of a history."""

    time: datetime
    """The end of the step."""
    nodes: int
    """The number of nodes that remember it."""
    requests_per_second: float
    errors_per_second: float
    p50_ms: float | None
    p99_ms: float | None


@dataclass(frozen=True)
class History:
    """The requests for data in the last hour. Each node remembers its own, until it stops."""

    step_seconds: int
    missing: list[str]
    """The nodes whose requests are left out."""
    samples: list[LoadSample]
    """The oldest first."""


@dataclass(frozen=True)
class ClusterEvent:
    """Something that has happened in the cluster."""

    time: datetime
    kind: str
    """A fixed name, such as `node-down`."""
    nodes: list[str]
    what: str


@dataclass(frozen=True)
class BucketSize:
    """The estimated size of one copy of a bucket."""

    bucket: str
    keys: int
    bytes: int
    sampled_keys: int
    """The usual error is one divided by the square root of this."""
    sampled_share: float
    """If it is 1, all keys were counted."""


@dataclass(frozen=True)
class Groups:
    """The groups among which the keys of strong buckets are divided, as one node sees them."""

    all: int
    held: int
    """Those of which the node has a copy."""
    led: int
    catching_up: int
    """Those whose copy at the node is not complete, or does not vote yet."""
    without_leader: int
    """Those for which it has reached no working leader for some seconds."""
    closed: int
    """Those among them whose copies are mostly lost, or contradict each other. See `Client.accept_loss`."""


@dataclass(frozen=True)
class KeyGroup:
    """The keys of strong buckets that share one log and one leader."""

    number: int
    leader: str | None
    """`None` if the node that answered reaches none."""
    voters: list[str]
    """The nodes of which a majority must agree. Empty if the node that answered has no copy."""


def build(cls: type[T], members: Mapping[str, Any], **converted: Any) -> T:
    """Makes a dataclass of a JSON object. Ignores members that later versions of the nodes add."""
    names = {field.name for field in fields(cls)}  # type: ignore[arg-type]
    return cls(**{name: value for name, value in members.items() if name in names} | converted)


def explanation_of(members: Mapping[str, Any], key: Key) -> Explanation:
    owners = [build(OwnerCopy, one, versions=list(map(version_of, one["versions"]))) for one in members["owners"]]
    hints = [Hint(hint["at"], hint["for"]) for hint in members["hints"]]
    return build(Explanation, members, key=key, owners=owners, hints=hints)


def version_of(members: Mapping[str, Any]) -> StoredVersion:
    modified, expires = parse_time(members["modified"]), parse_time(members["expires"])
    return build(StoredVersion, members, modified=modified, expires=expires)


def overview_of(members: Mapping[str, Any]) -> Overview:
    return build(
        Overview,
        members,
        attention=[build(Attention, item) for item in members["attention"]],
        load=build(Load, members["load"]),
        nodes=[build(NodeOverview, one, report=one["report"] and report_of(one["report"])) for one in members["nodes"]],
        availability=members["availability"] and availability_of(members["availability"]),
    )


def availability_of(members: Mapping[str, Any]) -> Availability:
    return build(Availability, members, affected=[build(Affected, one) for one in members["affected"]])


def history_of(members: Mapping[str, Any]) -> History:
    samples = [build(LoadSample, one, time=parse_time(one["time"])) for one in members["samples"]]
    return build(History, members, samples=samples)


def event_of(members: Mapping[str, Any]) -> ClusterEvent:
    return build(ClusterEvent, members, time=parse_time(members["time"]))


def report_of(members: Mapping[str, Any]) -> NodeReport:
    return build(
        NodeReport,
        members,
        load=build(Load, members["load"]),
        storage=build(Storage, members["storage"]),
        peers=[build(PeerLag, peer) for peer in members["peers"]],
        hints=[build(HintsFor, hints, owner=hints["for"]) for hints in members["hints"]],
    )
