//! `annulus backup serve`: answers links as the backed-up cluster would have at the newest point.
//!
//! The copy ends with the feed token of that point. So the link can go on at the real cluster, with the changes since then.

use std::{collections::BTreeMap, time::Duration};

use annulus_backup::{Error, Generation, Keys, Moment, Point, Points, Selection, Time, Wanted};
use annulus_causality::{Object, Origin, Reach};
use annulus_client::BACKUP_TOKEN_PREFIX;
use annulus_coordinator::{
    Asked, Barrier, FOLLOW_MEDIA_TYPE, FollowRequest, Followed, FollowedPage, HeldKeys, NoPage, PROTOCOL, SourceFacts,
};
use annulus_ring::{Bucket, Key};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use bytes::Bytes;
use futures_util::FutureExt as _;
use http::{Method, StatusCode, header::AUTHORIZATION, request::Parts};
use serde_json::json;

use super::{
    Location, catalog, lacks,
    listen::{self, Response, problem, respond},
};
use crate::when::now_ms;
use crate::{connect::interrupted, failure::Failure, output, units::Endpoint};

/// The values that one page reads have about this size.
const PAGE_BYTES: usize = 1 << 20;
/// In the middle of a copy, a token is the point's own, this character, and the next key. The tokens of nodes do not have it.
const NEXT_KEY: char = '@';

/// Be the source of links, so that a standby is filled from a backup instead of over the network
///
/// Add the link with this address. Once it follows, add it again with the real cluster. It then gets only the changes since the backup's newest
/// point.
///
/// The link needs the token that this command prints, in a file that --source-token-file names. There is no TLS.
#[derive(clap::Args)]
pub(crate) struct Serve {
    #[command(flatten)]
    location: Location,
    /// The address to listen on
    #[arg(long, value_name = "HOST:PORT")]
    http: Endpoint,
    /// Allow an address beyond loopback, although the token and the keys then cross the network unencrypted
    #[arg(long, env = "ANNULUS_INSECURE")]
    insecure: bool,
    /// Serve only this bucket. Then it starts sooner, and needs less space in TMPDIR
    #[arg(long, short)]
    bucket: Option<String>,
}

impl Serve {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let location = &self.location;
        let (backup, listener) = (location.open().await?, listen::bind(&self.http).await?);
        let address = listener.local_addr().map_err(|error| Failure::new(error.to_string()))?;
        if !address.ip().is_loopback() && !self.insecure {
            let why = "this command has no TLS; use a loopback address and a tunnel, or add --insecure";
            return Err(Failure::Usage(format!("--http {address}: {why}")));
        }
        let mut point = location.check(backup.point(Moment::Point(None)).await)?;
        let catalog = location.check(catalog::read(&backup, &point).await)?;
        let selection = Selection {
            bucket: self.bucket,
            keys: Wanted::ALL,
        };
        let keys = location.keys(&backup, &point, &selection, Points::One).await?;
        point
            .buckets
            .retain(|bucket, _| selection.bucket.as_ref().is_none_or(|only| only == bucket));
        let mut stop = interrupted()?;
        let (time, token) = (
            Time(point.time_ms),
            format!("{BACKUP_TOKEN_PREFIX}{:032x}", rand::random::<u128>()),
        );
        output::line(format!("serving the point {time} at http://{address}\ntoken: {token}"))?;
        let source = &Source {
            authorization: blake3::hash(format!("Bearer {token}").as_bytes()),
            cluster: backup.cluster().to_owned(),
            point,
            keys,
            declarations: catalog.declarations,
        };
        let handler = |head, body| source.answer(head, body).boxed_local();
        tokio::select! {
            never = listen::serve(&listener, &handler) => never,
            _ = stop.changed() => Ok(()),
        }
    }
}

struct Source {
    /// Hashes are compared in constant time.
    authorization: blake3::Hash,
    cluster: String,
    point: Point,
    keys: Keys,
    declarations: BTreeMap<String, annulus_client::Bucket>,
}

impl Source {
    async fn answer(&self, head: Parts, body: Bytes) -> Response {
        let path = head.uri.path();
        if head.method == Method::GET && ["/health", "/ready"].contains(&path) {
            return respond(StatusCode::OK, "application/json", r#"{"status":"ok"}"#);
        }
        let given = head.headers.get(AUTHORIZATION);
        if given.is_none_or(|given| blake3::hash(given.as_bytes()) != self.authorization) {
            let detail = "this is `annulus backup serve`; add the link with the token that it has printed, in --source-token-file";
            return problem(StatusCode::UNAUTHORIZED, "unauthenticated", detail);
        }
        match (
            &head.method,
            path.strip_prefix("/v1/follow/"),
            path.strip_prefix("/v1/consumers/"),
        ) {
            (&Method::POST, Some(bucket), _) => self.follow(bucket, body).await,
            // A link stores its position at its source. There is no log to keep here.
            (&Method::PUT, _, Some(name)) => {
                let updated = Time(self.point.time_ms).to_string();
                let consumer = json!({"consumer": name, "bucket": "", "prefix": "", "part": "1/1", "updated": updated});
                respond(StatusCode::OK, "application/json", consumer.to_string())
            }
            (&Method::DELETE, _, Some(_)) => respond(StatusCode::NO_CONTENT, "application/json", ""),
            _ => problem(
                StatusCode::NOT_FOUND,
                "no-such-route",
                "this is `annulus backup serve`, which answers only links",
            ),
        }
    }

    async fn follow(&self, name: &str, body: Bytes) -> Response {
        let (Ok(bucket), Some(generation)) = (Bucket::parse(name), self.point.buckets.get(name)) else {
            return problem(StatusCode::NOT_FOUND, "no-such-bucket", &lacks(&self.point, name));
        };
        let request = match FollowRequest::decode(bucket, body) {
            Ok(request) => request,
            Err(error) => {
                return problem(
                    StatusCode::BAD_REQUEST,
                    "invalid-parameter",
                    &format!(
                        "it is no request of a link of protocol {PROTOCOL} ({error}); the cluster and this command must have the same version"
                    ),
                );
            }
        };
        let own = generation.token.as_deref().unwrap_or_default();
        let since = request.since.as_deref().filter(|_| request.held.asked != Asked::Named);
        let page = match (
            &request.held.asked,
            since.map(|token| token.split_once(NEXT_KEY).ok_or(token)),
        ) {
            (Asked::Ends, _) => Ok(Ok(empty_page(own, Duration::ZERO))),
            (_, None) => self.copy(generation, &request, own, &[]).map(Ok),
            // The copy may have begun at an earlier point. It keeps that token, so that the real cluster sends all changes since then.
            (_, Some(Ok((token, next_key)))) => match URL_SAFE_NO_PAD.decode(next_key) {
                Ok(start) => self.copy(generation, &request, token, &start).map(Ok),
                Err(_) => Ok(Err(NoPage::CopyAgain)),
            },
            (_, Some(Err(token))) if token == own => {
                tokio::time::sleep(request.wait).await;
                Ok(Ok(empty_page(own, request.wait)))
            }
            (_, Some(Err(_))) => {
                let detail = "this is a backup, and the link has a position that only the real cluster can continue; add the link again with that cluster";
                return problem(StatusCode::SERVICE_UNAVAILABLE, "not-ready", detail);
            }
        };
        match page {
            Ok(page) => respond(
                StatusCode::OK,
                FOLLOW_MEDIA_TYPE,
                self.followed(generation, &request, page).encode(),
            ),
            Err(error) => problem(StatusCode::SERVICE_UNAVAILABLE, "not-ready", &error.to_string()),
        }
    }

    fn followed(
        &self,
        generation: &Generation,
        request: &FollowRequest,
        page: Result<FollowedPage, NoPage>,
    ) -> Followed {
        let facts = SourceFacts {
            origin: generation.facts.origin(),
            losses: generation.facts.losses(),
            is_declared: self.declarations.contains_key(request.bucket.as_str()),
            links: Vec::new(),
            may_lack_links: false,
            reach: Reach::default(),
            knows_token: page.is_ok(),
            is_unanimous: true,
            // A switch waits for all writes of the real cluster, and a backup cannot know that it has them.
            barrier: Barrier::Ahead,
        };
        Followed {
            cluster: self.cluster.clone(),
            wall_ms: self.point.time_ms,
            conflicts: generation.facts.kind.conflicts,
            is_promoted: false,
            is_behind: false,
            witnessed: None,
            page,
            facts,
        }
    }

    /// A page of the point's keys from `start` on, as a node would send it.
    fn copy(
        &self,
        generation: &Generation,
        request: &FollowRequest,
        token: &str,
        start: &[u8],
    ) -> Result<FollowedPage, Error> {
        let (origin, conflicts, held) = (
            generation.facts.origin(),
            generation.facts.kind.conflicts,
            &request.held,
        );
        let (objects, next_key) = self.objects(request, start)?;
        let theirs: BTreeMap<&Key, u64> = match &held.asked {
            Asked::Differing(digests) => held.keys.iter().zip(digests.iter().copied()).collect(),
            _ => BTreeMap::new(),
        };
        let receiver = if held.asked == Asked::Named {
            Origin::NOBODY
        } else {
            request.receiver
        };
        let now_ms = now_ms();
        let is_equal = |key: &Key, object: &Object| {
            matches!(held.asked, Asked::Differing(_))
                && object.digest_of_births(origin, now_ms, conflicts) == theirs.get(key).copied()
        };
        let keys = objects
            .into_iter()
            .filter(|(key, object)| !is_equal(key, object))
            .map(|(key, object)| (key, object.export(conflicts, origin, receiver)));
        let token = match &next_key {
            Some(next_key) => format!("{token}{NEXT_KEY}{}", URL_SAFE_NO_PAD.encode(next_key)),
            None => token.to_owned(),
        };
        Ok(FollowedPage {
            keys: keys.collect(),
            token,
            next_key,
            has_more: true,
            waited: Duration::ZERO,
        })
    }

    /// The objects of a page, also those that only the link has, and the first key that is left.
    fn objects(&self, request: &FollowRequest, start: &[u8]) -> Result<(BTreeMap<Key, Object>, Option<Bytes>), Error> {
        let (
            bucket,
            HeldKeys {
                keys: held,
                until,
                asked,
            },
        ) = (request.bucket.as_str(), &request.held);
        let stored: Box<dyn Iterator<Item = _>> = if *asked == Asked::Named {
            let named = |key: &Key| {
                let first = self.keys.of_bucket(bucket, key.as_bytes())?.next().transpose()?;
                Ok(first.filter(|first| first.key == key.as_bytes()))
            };
            Box::new(held.iter().map(named).filter_map(Result::transpose))
        } else {
            Box::new(self.keys.of_bucket(bucket, start)?)
        };
        let (mut objects, mut next_key, mut bytes) = (BTreeMap::new(), until.clone(), 0);
        for stored in stored {
            let stored = stored?;
            if until.as_ref().is_some_and(|until| stored.key >= until) {
                break;
            }
            if objects.len() >= request.limit || bytes >= PAGE_BYTES {
                next_key = Some(stored.key);
                break;
            }
            bytes += stored
                .object
                .versions()
                .iter()
                .map(|(_, version)| version.value.len())
                .sum::<usize>();
            objects.extend(Key::parse(stored.key).map(|key| (key, stored.object)));
        }
        let is_within =
            |key: &&Key| key.as_bytes() >= start && next_key.as_ref().is_none_or(|next| key.as_bytes() < next);
        for key in held.iter().filter(is_within) {
            objects.entry(key.clone()).or_default();
        }
        Ok((objects, next_key))
    }
}

fn empty_page(token: &str, waited: Duration) -> FollowedPage {
    FollowedPage {
        keys: Vec::new(),
        token: token.to_owned(),
        next_key: None,
        has_more: false,
        waited,
    }
}
