//! Operators' requests about links, and the records that they make.

use annulus_coordinator::Keep;
use annulus_coordinator::{
    Answer, Covers, Failure, InventoryRequest, InventoryWish, Link, LinkName, LinkOrder, LinkRequest, LinkRole,
    LinkSpec, LinkTask, Reply, SourceRequest,
};
use annulus_metadata::Update;
use annulus_protocol::{LinkProgress, LinkRecord};

use crate::catalog::origins::consumer_name;
use crate::catalog::{Catalog, DeclaredLink};
use crate::cluster::Cluster;
use crate::control::Control;
use crate::control::changes::{self, News, Next, Wish};
use crate::control::links::view::{link_view, link_views, would_empty_bucket};
use crate::io::{Call, Effect};
use crate::requester::Requester;

/// Maximum number of links of a cluster. Each is a named consumer at its source, where an account may have as many.
const MAX_LINKS: usize = 128;

/// How an operator wants a link to change.
#[derive(Debug)]
enum LinkChange {
    Put(LinkSpec),
    Promote,
    Order(LinkTask),
    Remove,
}

#[derive(Debug)]
struct LinkWish {
    name: LinkName,
    change: LinkChange,
    /// The link, as it was when the wish was planned last.
    before: Option<Link>,
}

impl Wish for LinkWish {
    fn next(&mut self, control: &mut Control<'_>, news: News) -> Result<Next, Failure> {
        let (name, removes) = (&self.name, matches!(self.change, LinkChange::Remove));
        if let News::Decided(_, stored) = news {
            if !removes {
                return read_link(control, name).map(Next::Answer);
            }
            let was_gone = self.before.is_none();
            if let Some(link) = self.before.take() {
                leave_source(control, name, link)?;
            }
            let unreached = control.cluster.names_outside(&stored);
            return Ok(Next::Answer(Answer::Unlinked { was_gone, unreached }));
        }
        self.before = control.catalog.links().link(name).map(|link| Link::clone(link));
        // The client may have missed the first answer, or wants to know whether all nodes have heard by now.
        if removes && self.before.is_none() {
            return Ok(Next::Propose(Vec::new()));
        }
        let version = control
            .store
            .next_version(control.cluster, control.catalog.metadata().links().get(name));
        let record = self.change.next_record(control, name.clone(), version)?;
        Ok(Next::Propose(vec![Update::Link(Box::new(record))]))
    }
}

impl LinkChange {
    /// Applies it to the present record.
    fn next_record(&self, control: &Control<'_>, name: LinkName, version: u64) -> Result<LinkRecord, Failure> {
        let (cluster, catalog) = (&*control.cluster, &*control.catalog);
        let existing = catalog.links().link(&name);
        let link = match self {
            LinkChange::Put(spec) => Some(put_link(control, &name, spec.clone(), version)?),
            LinkChange::Promote => {
                let link = existing_link(catalog, &name)?;
                Some(with_role(Link::clone(link), promoted(link.role)))
            }
            LinkChange::Order(task) => {
                let link = Link::clone(existing_link(catalog, &name)?);
                check_order(control, &name, *task)?;
                let order = Some(LinkOrder { version, task: *task });
                Some(Link { order, ..link })
            }
            LinkChange::Remove => None,
        };
        debug_assert!(
            existing.is_none_or(|known| known.version < version),
            "runners and orders are told apart by versions"
        );
        let created = existing
            .filter(|_| link.is_some())
            .map_or(version, |known| known.created);
        Ok(LinkRecord {
            name,
            version,
            by: cluster.me(),
            created,
            link,
        })
    }
}

pub(crate) fn on_link_request(control: &mut Control<'_>, requester: Requester, request: LinkRequest) {
    if let Err(failure) = control.store.readiness(control.cluster) {
        return control.reply(requester, Err(failure));
    }
    let (name, change) = match request {
        LinkRequest::Put(name, spec) => (name, LinkChange::Put(spec)),
        LinkRequest::Promote(name) => (name, LinkChange::Promote),
        LinkRequest::Order(name, task) => (name, LinkChange::Order(task)),
        LinkRequest::Remove(name) => (name, LinkChange::Remove),
        LinkRequest::Get(name) => {
            let reply = read_link(control, &name);
            return control.reply(requester, reply);
        }
        LinkRequest::List => {
            let views = link_views(control.cluster, control.catalog, control.store);
            return control.reply(requester, Ok(Answer::Links(views)));
        }
    };
    let before = None;
    changes::begin(control, requester, LinkWish { name, change, before });
}

fn read_link(control: &Control<'_>, name: &LinkName) -> Reply {
    let link = existing_link(control.catalog, name)?;
    let view = link_view(control.cluster, control.catalog, control.store, link);
    Ok(Answer::Link(Box::new(view)))
}

fn existing_link<'a>(catalog: &'a Catalog, name: &LinkName) -> Result<&'a DeclaredLink, Failure> {
    catalog
        .links()
        .link(name)
        .ok_or_else(|| Failure::NoSuchLink { name: name.to_string() })
}

fn put_link(control: &Control<'_>, name: &LinkName, spec: LinkSpec, declared: u64) -> Result<Link, Failure> {
    check_not_own_address(control.cluster, &spec.from)?;
    if let Covers::Bucket { bucket, .. } = &spec.covers
        && control.catalog.is_declared_strong(bucket)
    {
        let bucket = bucket.as_str().to_owned();
        return Err(Failure::StrongFollower { bucket });
    }
    let mut link = Link {
        from: spec.from,
        covers: spec.covers,
        accounts: spec.accounts.unwrap_or(false),
        trusts_imports: spec.trusts_imports.unwrap_or(false),
        role: LinkRole::Active,
        role_since: 0,
        standby_since: None,
        credentials: spec.credentials,
        declared,
        order: None,
    };
    match control.catalog.links().link(name) {
        Some(known) if known.covers != link.covers => {
            let parameter = if known.covers.bucket() == link.covers.bucket() {
                "source_bucket"
            } else {
                "bucket"
            };
            let follows = match &known.covers {
                Covers::Bucket { bucket, source_bucket } => {
                    format!("makes bucket {bucket} follow bucket {source_bucket}")
                }
                Covers::Cluster => "follows all buckets".to_owned(),
            };
            let detail = format!("link {name} {follows}; remove it first, or choose another name");
            return Err(Failure::Invalid { parameter, detail });
        }
        Some(known) => {
            (link.role, link.order) = (known.role, known.order);
            link.accounts = spec.accounts.unwrap_or(known.accounts);
            link.trusts_imports = spec.trusts_imports.unwrap_or(known.trusts_imports);
            let (new, old) = (&mut link.credentials, known.credentials.clone());
            new.authority = new.authority.take().or(old.authority.clone());
            // The token must not go to servers of somebody else.
            let is_same_authority = old.authority.is_some() && new.authority == old.authority;
            if known.from == link.from || (is_same_authority && link.from.iter().all(|url| url.starts_with("https:"))) {
                new.token = new.token.take().or(old.token);
            }
        }
        None if control.catalog.links().all().count() >= MAX_LINKS => {
            let detail = format!("there are {MAX_LINKS} links, which is the limit; remove one that is not needed");
            return Err(Failure::LimitReached { detail });
        }
        None => {}
    }
    let role = match spec.is_standby {
        Some(true) => LinkRole::Standby,
        Some(false) => promoted(link.role),
        None => link.role,
    };
    link.standby_since = standby_since(control.catalog, &link.covers).or(Some(declared));
    Ok(with_role(link, role))
}

/// See [`Link::standby_since`].
fn standby_since(catalog: &Catalog, covers: &Covers) -> Option<u64> {
    let links = catalog.links().all();
    let covering = links.filter(|link| link.covers == Covers::Cluster || link.covers.bucket() == covers.bucket());
    covering.filter_map(|link| link.standby_since).min()
}

fn check_order(control: &Control<'_>, name: &LinkName, task: LinkTask) -> Result<(), Failure> {
    let links = control.catalog.links();
    let parts = links.of_buckets().filter(|part| part.name == *name);
    // A link for all buckets also has parts for buckets that are empty on both sides. These lose nothing.
    let is_at_risk = |progress: &&LinkProgress| {
        progress.source.lacks_bucket && (!progress.is_part || progress.checks.difference.is_some())
    };
    let at_risk = parts.filter_map(|part| links.progress_of(part)).find(is_at_risk);
    if let Some(progress) = at_risk.filter(|_| task == LinkTask::Repair(Keep::Source)) {
        let (parameter, detail) = ("keep", would_empty_bucket(progress));
        return Err(Failure::Invalid { parameter, detail });
    }
    Ok(())
}

/// Asks the source to remove the link's consumers.
fn leave_source(control: &mut Control<'_>, name: &LinkName, link: Link) -> Result<(), Failure> {
    let receiver = control.cluster.formed()?.id.to_string();
    let leave = match &link.covers {
        Covers::Bucket { bucket, .. } => SourceRequest::Leave(consumer_name(&receiver, bucket, name)),
        Covers::Cluster => SourceRequest::Inventory(Box::new(InventoryRequest {
            receiver,
            link: name.clone(),
            wish: InventoryWish::Leave,
        })),
    };
    // Nobody waits for the answers. If none arrives, an operator removes the consumer at the source.
    for address in link.from {
        control.outbox.push(Effect::Call(Box::new(Call {
            number: 0,
            address,
            credentials: link.credentials.clone(),
            request: leave.clone(),
        })));
    }
    Ok(())
}

/// Under other addresses, the runner recognises this cluster by its ID.
fn check_not_own_address(cluster: &Cluster, from: &[String]) -> Result<(), Failure> {
    let members = cluster.membership().members();
    let own = members.iter().filter(|member| cluster.is_reachable(member.record.id()));
    for member in own {
        if let Some(url) = from.iter().find(|url| {
            url.split_once("://")
                .is_some_and(|(_, address)| address == member.record.http)
        }) {
            let detail = format!(
                "{url} is {}, a node of this cluster; a link follows another cluster",
                member.record.member.name
            );
            return Err(Failure::Invalid {
                parameter: "from",
                detail,
            });
        }
    }
    Ok(())
}

/// An order ends with the role that it was given for.
fn with_role(link: Link, role: LinkRole) -> Link {
    let order = link.order.filter(|_| role == link.role);
    let standby_since = link.standby_since.filter(|_| role == LinkRole::Standby);
    Link {
        role,
        standby_since,
        order,
        ..link
    }
}

fn promoted(role: LinkRole) -> LinkRole {
    match role {
        LinkRole::Standby => LinkRole::Promoted,
        other => other,
    }
}
