//! The end of a run with a standby for all buckets: its source gets an account and a strong bucket, and the standby is promoted.

use annulus_causality::ConflictPolicy;
use annulus_coordinator::{
    AccessRequest, AccountName, AccountSettings, BucketSpec, Consistency, Operation, Options, Request, TokenHash,
};

use super::clients::{self, Bucket};
use super::promises::broken;
use super::{Run, Stage, named, promotion};

const ACCOUNTS: &str = "a token of the source works at its standby";
const INCOMPLETE: &str = "a standby says which buckets it lacks";

const LOCKS: Bucket = ("locks", ConflictPolicy::Siblings);
const TOKEN: TokenHash = TokenHash([7; 32]);

impl Run<'_> {
    pub(super) fn check_whole_cluster(&mut self) -> Stage {
        self.check_account_copied()?;
        self.check_strong_left_out()
    }

    fn check_account_copied(&mut self) -> Stage {
        let account = AccessRequest::Put {
            name: AccountName::parse("shop").expect("it is a valid name"),
            settings: AccountSettings::default(),
            token: TOKEN,
            condition: None,
        };
        self.insist(0, &Request::Access(Box::new(account)))?;
        self.check_eventually(ACCOUNTS, |run| {
            for (cluster, world) in run.clusters.worlds.iter().enumerate() {
                let mut nodes = world.processes.iter().filter_map(|process| process.node.as_ref());
                if nodes.any(|node| !node.access().accounts.contains_key(&TOKEN)) {
                    return Err(format!("a node of c{cluster} lacks the account"));
                }
            }
            Ok(())
        })
    }

    fn check_strong_left_out(&mut self) -> Stage {
        let strong = BucketSpec {
            consistency: Some(Consistency::Strong),
            ..BucketSpec::default()
        };
        self.insist(0, &crate::asks::declare(named(LOCKS.0), strong))?;
        let lock = clients::any_write(LOCKS.1);
        self.insist(0, &clients::request((LOCKS, 0), lock, Options::default()))?;
        self.check_eventually(INCOMPLETE, |run| {
            let links = run.connections_of(1).ok_or("the links cannot be listed")?;
            match links.iter().find(|link| link.left_out != [named(LOCKS.0)]) {
                Some(link) => Err(format!("{link:?}")),
                None => run.shows_no_free_lock(),
            }
        })?;
        self.change_links(1, promotion)?;
        self.shows_no_free_lock().or_else(|detail| broken(INCOMPLETE, detail))
    }

    fn shows_no_free_lock(&mut self) -> Result<(), String> {
        for node in 0..self.plan.nodes {
            let get = clients::request((LOCKS, 0), Operation::Get, Options::default());
            if let Some(Ok(answer)) = self.ask(1, node, get) {
                return Err(format!(
                    "a lock is held at the source, but n{} answers {answer:?}",
                    node + 1
                ));
            }
        }
        Ok(())
    }
}
