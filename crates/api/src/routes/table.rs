//! Every route of the API.

use super::parameters::*;
use super::responses::*;
use super::{
    ANY_OBJECT, BACKUP_PAGE, Kind, LINK_PAGE, Operation, READ_VALUE, delete, described, get, json, lines, patch, post,
    put, status, text,
};

/// Each entry has a name, a [`Kind`], a path, and its operations.
macro_rules! resources {
    ($($name:ident $kind:ident $path:literal { $($operation:expr,)+ })+) => {
        /// A path of the API.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Resource {
            $(#[doc = concat!("`", $path, "`")] $name,)+
        }

        impl Resource {
            /// In the order in which a path is compared with them.
            pub const ALL: &[Resource] = &[$(Resource::$name,)+];

            /// Its path, with placeholders such as `{bucket}`.
            pub const fn path(self) -> &'static str {
                match self { $(Resource::$name => $path,)+ }
            }

            /// Whom it is for.
            pub const fn kind(self) -> Kind {
                match self { $(Resource::$name => Kind::$kind,)+ }
            }

            /// One for each method that it supports.
            pub const fn operations(self) -> &'static [Operation] {
                match self {
                    $(Resource::$name => {
                        const OPERATIONS: &[Operation] = &[$($operation,)+];
                        OPERATIONS
                    })+
                }
            }
        }
    };
}

resources! {
    Key Data "/v1/kv/{bucket}/{key}" {
        get("read", "Read a value")
            .takes(&[
                R, W, SLOPPY, DURABILITY, TIMEOUT, SIBLINGS, WAIT, ANNULUS_SESSION, IF_NONE_MATCH, IF_MATCH, RANGE,
                IF_UNMODIFIED_SINCE, STALE,
            ])
            .answers(&[
                status(200, "The value, with the type and metadata that were stored with it", READ_VALUE)
                    .with(&[CONTEXT, REPLICAS, REGION, BEHIND, SESSION, ETAG, SIBLING_COUNT, UNCONFIRMED, MODIFIED, EXPIRES_AT, REVISION, IS_STALE]),
                status(206, "The part of the value that `Range` asked for", READ_VALUE)
                    .with(&[CONTEXT, REPLICAS, REGION, BEHIND, SESSION, ETAG, SIBLING_COUNT, UNCONFIRMED, MODIFIED, EXPIRES_AT, REVISION, IS_STALE, CONTENT_RANGE]),
                status(300, "Values that were written concurrently (siblings)", &[
                    described("application/json", "Siblings"),
                    text("multipart/mixed"),
                ])
                    .with(&[CONTEXT, REPLICAS, REGION, BEHIND, SESSION, ETAG, SIBLING_COUNT, UNCONFIRMED]),
                status(304, "The value still has the `ETag` in `If-None-Match`, also after `wait`", &[])
                    .with(&[CONTEXT, REPLICAS, REGION, BEHIND, SESSION, ETAG, SIBLING_COUNT, UNCONFIRMED, MODIFIED, EXPIRES_AT, REVISION, IS_STALE]),
            ])
            .refuses(&[NOT_FOUND, CONFLICT, CONDITION_FAILED, NOT_IN_RANGE, DAMAGED, DEADLINE_PASSED]),
        put("write", "Store a value")
            .takes(&[
                R, W, SLOPPY, DURABILITY, TIMEOUT, TTL, EXPIRES, ANNULUS_CONTEXT, ANNULUS_SESSION, IF_MATCH,
                IF_NONE_MATCH, IF_UNMODIFIED_SINCE, IDEMPOTENCY_KEY, IDEMPOTENCY_TTL,
            ])
            .value("The value, 0 bytes to `--max-value-bytes`. `Content-Type` and `Annulus-Meta-*` headers are stored with it")
            .answers(&[
                status(204, "Stored on as many replicas as `w` says, or on a majority in a strong bucket", &[])
                    .with(&[CONTEXT, REPLICAS, REGION, SESSION, ETAG, REVISION, FALLBACKS]),
            ])
            .refuses(&[CONFLICT, CONDITION_FAILED, KEY_REUSED, DAMAGED, DEADLINE_PASSED]),
        post("change", "Change a counter, set or map, or when a value expires")
            .takes(&[
                OP, BY, TO, LINEAGE, FIELD, AFTER, UNTIL, TTL, EXPIRES, R, W, SLOPPY, DURABILITY, TIMEOUT, ANNULUS_CONTEXT, ANNULUS_SESSION,
                IF_MATCH, IF_NONE_MATCH, IF_UNMODIFIED_SINCE, IDEMPOTENCY_KEY, IDEMPOTENCY_TTL,
            ])
            .value("The element of a set, the value of a field, or the contents for `op=replace`")
            .answers(&[
                status(204, "Stored on as many replicas as `w` says, or on a majority in a strong bucket", &[])
                    .with(&[CONTEXT, REPLICAS, REGION, SESSION, ETAG, REVISION, FALLBACKS, COUNT, EXPIRES_AT]),
            ])
            .refuses(&[NOT_FOUND, CONFLICT, CONDITION_FAILED, KEY_REUSED, DAMAGED, DEADLINE_PASSED]),
        delete("delete", "Delete a value")
            .takes(&[
                R, W, SLOPPY, DURABILITY, TIMEOUT, ANNULUS_CONTEXT, ANNULUS_SESSION, IF_MATCH, IF_NONE_MATCH,
                IF_UNMODIFIED_SINCE, IDEMPOTENCY_KEY, IDEMPOTENCY_TTL,
            ])
            .answers(&[
                status(204, "Stored on as many replicas as `w` says, or on a majority in a strong bucket", &[])
                    .with(&[CONTEXT, REPLICAS, REGION, SESSION, ETAG, REVISION, FALLBACKS, UNCONFIRMED]),
            ])
            .refuses(&[CONFLICT, CONDITION_FAILED, KEY_REUSED, DAMAGED, DEADLINE_PASSED]),
    }
    Keys Data "/v1/kv/{bucket}" {
        get("list", "List keys in the order of their bytes, one page at a time")
            .takes(&[PREFIX, START, LIMIT, R, SLOPPY, TIMEOUT])
            .answers(&[status(200, "A page of keys", &[described("application/json", "Keys")]).with(&[REGION, BEHIND])])
            .refuses(&[DAMAGED, DEADLINE_PASSED]),
    }
    Changes Data "/v1/changes/{bucket}" {
        get("changes", "Follow the changes of a bucket")
            .takes(&[
                SINCE, MODE, MAX_EVENTS, CHANGED_PREFIX, INCLUDE, HEARTBEAT, POLL_TIMEOUT, PART, LAST_EVENT_ID,
                AS_CONSUMER,
            ])
            .answers(&[
                status(
                    200,
                    "One event per line. The last line of a page is a token. With `Accept: text/event-stream`, the response has \
                     server-sent events instead. They also have this status if the node cannot serve them now: then they say when to \
                     connect again",
                    // Generated clients accept every media type that is listed here, so they would get server-sent events.
                    &[lines("Change")],
                )
                .with(&[REGION, BEHIND]),
            ])
            .refuses(&[NOT_FOUND, TOKEN_TOO_OLD, DAMAGED, DEADLINE_PASSED]),
    }
    Batch Data "/v1/batch" {
        post("batch", "Run operations, one per line, independently or atomically")
            .takes(&[ATOMIC, ATOMIC_TIMEOUT, IDEMPOTENCY_KEY, IDEMPOTENCY_TTL])
            .body(lines("Operation"))
            .answers(&[
                status(200, "One result per line, in the order of the operations", &[lines("Result")])
                    .with(&[REVISION]),
            ])
            .refuses(&[CONFLICT, CONDITION_FAILED, KEY_REUSED, DAMAGED, DEADLINE_PASSED]),
    }
    Follow Data "/v1/follow/{bucket}" {
        post("follow", "A page of keys for a link of another cluster. Only nodes use this; programs read /v1/changes/{bucket}")
            .body(LINK_PAGE)
            .answers(&[status(200, "The page, or why there is none", &[LINK_PAGE])])
            .refuses(&[DEADLINE_PASSED]),
    }
    Inventory Admin "/v1/follow" {
        post("inventory", "The buckets that have changed, for another cluster's link for all buckets. Only nodes use this")
            .body(LINK_PAGE)
            .answers(&[status(200, "The buckets", &[LINK_PAGE]), status(204, "The link's consumers are removed", &[])])
            .refuses(&[DEADLINE_PASSED]),
    }
    Backup Admin "/v1/backup" {
        get("backupSurvey", "Show the buckets and accounts that a backup must store. Only `annulus backup run` and `annulus restore` use this")
            .takes(&[ACCESS_TAG])
            .answers(&[status(200, "The buckets and accounts", &[json!(BackupSurvey)])]),
        put("putBackupPosition", "Keep the log for a backup. Only `annulus backup run` uses this")
            .body(json!(BackupPosition))
            .answers(&[status(204, "The backup's consumer is stored", &[])])
            .refuses(&[CONFLICT, DEADLINE_PASSED]),
    }
    BackupPage Data "/v1/backup/{bucket}" {
        get("backupPage", "A page of keys for a backup. Only `annulus backup run` and `annulus restore` use this; programs read /v1/changes/{bucket}")
            .takes(&[BACKUP_SINCE])
            .answers(&[status(200, "The page, or why there is none", &[BACKUP_PAGE])])
            .refuses(&[DEADLINE_PASSED]),
    }
    Buckets Admin "/v1/buckets" {
        get("buckets", "Show all buckets that are declared or hold keys")
            .answers(&[status(200, "The buckets", &[json!(Declarations)])]),
    }
    Bucket Admin "/v1/buckets/{bucket}" {
        get("bucket", "Show the declaration of a bucket")
            .answers(&[status(200, "The declaration", &[json!(Declaration)])])
            .refuses(&[NOT_FOUND]),
        put("declareBucket", "Declare a bucket")
            .details("If it is declared already, settings that are left out stay as they are")
            .takes(&[CONFIRM])
            .body(json!(Bucket))
            .answers(&[status(200, "The declaration, with defaults filled in", &[json!(Declaration)]).with(&[UNREACHED])])
            .refuses(&[CONFLICT, DEADLINE_PASSED]),
        patch("setBucket", "Change some settings of a bucket")
            .details(
                "Settings that are left out stay as they are, and `null` resets one to its default. `regions` is replaced \
                 as a whole. A bucket that is not declared yet gets declared",
            )
            .takes(&[CONFIRM])
            .body(json!(Bucket))
            .answers(&[status(200, "The whole declaration", &[json!(Declaration)]).with(&[UNREACHED])])
            .refuses(&[CONFLICT, DEADLINE_PASSED]),
        delete("deleteBucket", "Delete the declaration of an empty bucket")
            .answers(&[status(204, "The declaration is deleted", &[]).with(&[UNREACHED])])
            .refuses(&[NOT_FOUND, CONFLICT, DEADLINE_PASSED]),
    }
    Consumers Admin "/v1/consumers" {
        get("consumers", "Show all named consumers of change feeds")
            .answers(&[status(200, "The consumers", &[json!(StoredConsumers)])]),
    }
    Consumer Admin "/v1/consumers/{consumer}" {
        get("consumer", "Show a consumer, and how far it is behind")
            .answers(&[status(200, "The consumer", &[json!(StoredConsumer)])])
            .refuses(&[NOT_FOUND]),
        put("putConsumer", "Create a consumer, or store its position")
            .body(json!(ConsumerSpec))
            .answers(&[status(200, "The consumer", &[json!(StoredConsumer)])])
            .refuses(&[CONFLICT, DEADLINE_PASSED]),
        delete("deleteConsumer", "Delete a consumer")
            .answers(&[status(204, "The consumer is deleted", &[])])
            .refuses(&[NOT_FOUND, DEADLINE_PASSED]),
    }
    Links Admin "/v1/links" {
        get("links", "List the links to other clusters")
            .answers(&[status(200, "The links, sorted by name", &[json!(Links)])]),
    }
    Link Admin "/v1/links/{link}" {
        get("link", "Show a link, and how far it is behind")
            .answers(&[status(200, "The link", &[json!(Link)])])
            .refuses(&[NOT_FOUND]),
        put("putLink", "Make one bucket, or all, follow another cluster, or change a link")
            .body(json!(LinkSettings))
            .answers(&[status(200, "The link", &[json!(Link)]).with(&[UNREACHED])])
            .refuses(&[CONFLICT, DEADLINE_PASSED]),
        post("promoteLink", "Promote a standby, or let a link verify, repair or drain")
            .details(
                "`promote` lets clients write to the bucket, and the link goes on. `verify` compares all keys with the \
                 source, and fetches missing ones. `repair` first resolves the differences. `drain` brings all writes that \
                 any node of the source has. The last three go on after the answer, until the link has no `checking`",
            )
            .takes(&[LINK_OP, KEEP])
            .answers(&[
                status(200, "The link", &[json!(Link)]).with(&[UNREACHED]),
                status(202, "The link. The operation goes on in the background", &[json!(Link)]).with(&[UNREACHED]),
            ])
            .refuses(&[NOT_FOUND, DEADLINE_PASSED]),
        delete("removeLink", "End a link. The bucket keeps its keys")
            .details(
                "The nodes in `Annulus-Unreached` may still run it. Before you empty its source, repeat the request \
                 until its `404` names no node",
            )
            .answers(&[status(204, "The link is removed", &[]).with(&[UNREACHED])])
            .refuses(&[NOT_FOUND, DEADLINE_PASSED]),
    }
    Accounts Admin "/v1/accounts" {
        get("accounts", "List the accounts")
            .answers(&[status(200, "The accounts, sorted by name", &[json!(Accounts)])]),
    }
    Account Admin "/v1/accounts/{account}" {
        get("account", "Show an account")
            .answers(&[status(200, "The account", &[json!(AccountChange)]).with(&[ETAG])])
            .refuses(&[NOT_FOUND]),
        put("putAccount", "Create an account, or replace its rights and limits")
            .takes(&[IF_MATCH, IF_NONE_MATCH])
            .body(json!(AccountSpec))
            .answers(&[
                status(200, "The account, with `token` if it is new", &[json!(AccountChange)])
                    .with(&[ETAG, UNREACHED]),
            ])
            .refuses(&[CONFLICT, CONDITION_FAILED, DEADLINE_PASSED]),
        post("replaceToken", "Give an account a new token. The old one ends at once")
            .takes(&[ACCOUNT_OP])
            .answers(&[status(200, "The account, with `token`", &[json!(AccountChange)]).with(&[ETAG, UNREACHED])])
            .refuses(&[NOT_FOUND, CONFLICT, DEADLINE_PASSED]),
        delete("deleteAccount", "Remove an account")
            .answers(&[status(204, "The account is removed", &[]).with(&[UNREACHED])])
            .refuses(&[NOT_FOUND, CONFLICT, DEADLINE_PASSED]),
    }
    Revocations Admin "/v1/revocations" {
        get("revocations", "List the revoked certificates")
            .answers(&[status(200, "The revoked certificates", &[json!(Revocations)])]),
    }
    Revocation Admin "/v1/revocations/{serial}" {
        put("revoke", "Revoke a certificate, for good")
            .answers(&[status(204, "The certificate is revoked", &[]).with(&[UNREACHED])])
            .refuses(&[CONFLICT, LENGTH_REQUIRED, UNSUPPORTED_TYPE, DEADLINE_PASSED]),
    }
    Security Admin "/v1/security" {
        get("security", "Show how this node is protected")
            .answers(&[status(200, "Its certificate, and what an operator should do", &[json!(SecurityReport)])]),
    }
    Cluster Admin "/v1/cluster" {
        get("cluster", "Show the nodes, as the asked one sees them")
            .answers(&[status(200, "The nodes", &[json!(Cluster)])]),
    }
    Ring Admin "/v1/ring" {
        get("ring", "Show the owners of all partitions")
            .takes(&[RING_OF])
            .answers(&[status(200, "The ring", &[json!(Ring)])]),
    }
    Location Admin "/v1/ring/{bucket}/{key}" {
        get("locate", "Show the owners of a key")
            .answers(&[status(200, "The owners", &[json!(Location)])]),
    }
    Init Admin "/v1/cluster/init" {
        post("init", "Form a cluster of the empty nodes that know each other. Repeat it while the answer is 503")
            .takes(&[NODES])
            .answers(&[status(200, "The cluster. If it existed before, nothing has changed", &[json!(Cluster)])]),
    }
    RingPlan Admin "/v1/cluster/plan" {
        post("planRing", "Show what a change of the ring would move")
            .body(json!(RingChange))
            .answers(&[status(200, "The plan", &[json!(RingPlan)])])
            .refuses(&[CONFLICT]),
    }
    RingChanges Admin "/v1/cluster/changes" {
        get("ringChanges", "Show the changes of the ring, latest first")
            .answers(&[status(200, "The changes", &[json!(RingChanges)])]),
        post("changeRing", "Begin a change of the ring")
            .body(json!(RingChange))
            .answers(&[status(202, "The plan, with the ID of the change", &[json!(RingPlan)])])
            .refuses(&[CONFLICT, DEADLINE_PASSED]),
    }
    RingChange Admin "/v1/cluster/changes/{id}" {
        get("ringChange", "Show a change of the ring")
            .answers(&[status(200, "The change", &[json!(RingChangeStatus)])])
            .refuses(&[NOT_FOUND]),
        delete("cancelRingChange", "Cancel a change that has not settled")
            .answers(&[status(200, "The change", &[json!(RingChangeStatus)])])
            .refuses(&[NOT_FOUND, CONFLICT, DEADLINE_PASSED]),
    }
    Regions Admin "/v1/regions" {
        get("regions", "Show how far each region is behind the region of this node")
            .answers(&[status(200, "All regions", &[json!(Regions)])]),
    }
    Traffic Admin "/v1/traffic" {
        get("traffic", "Show what the clients of this node have read and written in each bucket")
            .answers(&[status(200, "The requests that succeeded since `since`", &[json!(Traffic)])]),
    }
    Replication Admin "/v1/replication" {
        get("replication", "Show how much this node and the other owners differ")
            .answers(&[status(200, "The differences", &[json!(Replication)])]),
    }
    Repair Admin "/v1/repair" {
        post("repair", "Compare this node's data with the other owners at once")
            .answers(&[status(200, "The differences", &[json!(Replication)])]),
    }
    Explanation Admin "/v1/explain/{bucket}/{key}" {
        get("explain", "Compare all copies of a key, and repair nothing")
            .answers(&[status(200, "The copies, also if the key has no value", &[json!(Explanation)])]),
    }
    Overview Admin "/v1/overview" {
        get("overview", "Show what all nodes report, and what needs attention")
            .answers(&[status(200, "The whole cluster at one moment", &[json!(Overview)])]),
    }
    History Admin "/v1/history" {
        get("history", "Show the load of the last hour")
            .takes(&[HISTORY_OF])
            .answers(&[status(200, "A sample for every ten seconds", &[json!(History)])]),
    }
    Events Admin "/v1/events" {
        get("events", "List what this node has seen happen in the cluster")
            .answers(&[status(200, "The last events", &[json!(ClusterEvents)])]),
    }
    Sizes Admin "/v1/sizes" {
        get("sizes", "Estimate the sizes of buckets")
            .answers(&[status(200, "The estimates", &[json!(BucketSizes)])]),
    }
    Recording Admin "/v1/recording" {
        get("recording", "Read the flight recorder of this node")
            .answers(&[status(200, "One event per line, the oldest first", &[lines("RecordedEvent")])]),
    }
    Health Public "/health" {
        get("health", "Whether the process runs")
            .answers(&[status(200, "It runs", &[json!(Status)])]),
    }
    Ready Public "/ready" {
        get("ready", "Whether the node serves all its data")
            .answers(&[status(200, "It does", &[json!(Status)])])
            .refuses(&[UNAVAILABLE]),
    }
    Metrics Monitoring "/metrics" {
        get("metrics", "Metrics for Prometheus")
            .answers(&[status(200, "The metrics", &[text("text/plain")])]),
    }
    OpenApi Public "/openapi.json" {
        get("openapi", "This description")
            .answers(&[status(200, "The description", &[ANY_OBJECT])]),
    }
    Console Public "/" {
        get("console", "The console, for browsers")
            .takes(&[IF_NONE_MATCH])
            .answers(&[
                status(200, "The page", &[text("text/html")]),
                status(304, "The page still has the ETag in `If-None-Match`", &[]),
            ]),
    }
}
