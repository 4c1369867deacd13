//! When this node's replicas begin and end.
//!
//! **The rule.** A disk is trusted unless something contradicts it: the operator, a peer that has seen a later state, or damage. Then its replicas go on
//! under new IDs, and vote again only once a leader has let them catch up. A crash alone never does that.

use std::collections::VecDeque;

use annulus_consensus::log::{Member, Replica, State};
use annulus_mutants::{Mutant, planted};
use annulus_protocol::Told;
use annulus_ring::{Founder, Founding, Group};
use annulus_sorting::Gather as _;
use annulus_storage::{Frontier, StoredGroup, Writes};
use rand::RngExt;
use rand::rngs::StdRng;
use xxhash_rust::xxh3::xxh3_64;

use super::serving::unknown;
use super::{Groups, Held, records};
use crate::cluster::Cluster;
use crate::data::Context;
use crate::data::store::Store;
use crate::io::Severity;
use crate::stored::OpenError;

/// A founding reaches its founders within so many of their starts.
const REMEMBERED_INCARNATIONS: usize = 8;

impl Held {
    fn new(group: Group, replica: Replica, generation: u64, is_new: bool) -> Held {
        Held {
            group,
            replica,
            generation,
            is_new,
            sequences: VecDeque::new(),
            config_batch: 0,
            lead: None,
            writers: VecDeque::new(),
            snapshot: None,
            election: None,
        }
    }

    fn starting(group: Group, state: State, generation: u64, is_new: bool) -> Held {
        let replica = Replica::open(state, Vec::new()).expect("a new state needs no entries");
        Held::new(group, replica, generation, is_new)
    }
}

impl Groups {
    /// Loads the replicas.
    pub(crate) fn open(&mut self, cx: &mut Context<'_>) -> Result<(), OpenError> {
        self.incarnations = records::incarnations(cx.store)?;
        // The replicas of these groups were created in the batch that has stored the topology. One that is missing now was lost, and is not founded again.
        let founded = cx.cluster.topology().into_iter().flat_map(|topology| topology.groups());
        self.generations = founded.map(|(group, founding)| (*group, founding.generation)).gather();
        if !self.generations.is_empty() {
            for (group, stored) in cx.store.replica.disk().groups()? {
                self.load(cx, group, &stored);
            }
        }
        if cx.cluster.settings().is_restored {
            self.distrust(cx);
        }
        Ok(())
    }

    fn load(&mut self, cx: &mut Context<'_>, group: Group, stored: &StoredGroup) {
        let sequences = stored.entries.iter().map(|(sequence, _)| *sequence);
        self.last_sequence = sequences.clone().fold(self.last_sequence, u64::max);
        let loaded = records::load(stored).filter(|loaded| self.generations.get(&group) == Some(&loaded.generation));
        let (mut kept, mut is_damaged) = (0, true);
        if let Some(loaded) = loaded
            && let Some(replica) = Replica::open(loaded.state, loaded.entries)
        {
            (kept, is_damaged) = (loaded.sequences.len(), loaded.is_cut_short);
            let sequences = (replica.state().dropped.index + 1..).zip(loaded.sequences).collect();
            self.held.insert(
                group,
                Held {
                    sequences,
                    ..Held::new(group, replica, loaded.generation, false)
                },
            );
            if let Some(frontier) = loaded.frontier {
                cx.store.frontiers.set(group, frontier);
            }
            self.touched.insert(group);
        } else {
            cx.store.replica.disk_mut().put_group(group, None);
        }
        sequences
            .skip(kept)
            .for_each(|sequence| cx.store.replica.disk_mut().delete_entry(group, sequence));
        if is_damaged {
            cx.outbox.counters.damaged += 1;
            let text = format!(
                "The log of group {group} is damaged. This node votes there again once it has caught up with the leader, which happens automatically."
            );
            cx.outbox.warn_once("group", text);
            self.give_up_vote(cx.store, cx.rng, group);
        }
    }

    /// The data directory is an old copy, so its replicas may have forgotten votes and entries.
    pub(crate) fn distrust(&mut self, cx: &mut Context<'_>) {
        if planted(Mutant::OldVoterTrusted) {
            return;
        }
        self.incarnations.clear();
        self.note_incarnation(cx.cluster, cx.store);
        let old = self.held.iter().filter(|(_, held)| !held.is_new);
        let old: Vec<Group> = old.map(|(group, _)| *group).collect();
        if !old.is_empty() {
            let text = "The data directory is an old copy, so this node has given up its votes in strong buckets. It gets them back once it has \
                        caught up. If most copies of some keys are old or lost, these answer 503 until `annulus ring recover --accept-loss`.";
            cx.outbox.log(Severity::Warn, text.into());
        }
        old.into_iter()
            .for_each(|group| self.give_up_vote(cx.store, cx.rng, group));
    }

    /// Gives a replica a new ID. It keeps its log, which may be the last one with some acknowledged writes.
    fn give_up_vote(&mut self, store: &mut Store, rng: &mut StdRng, group: Group) {
        self.end_leading(group);
        self.end_writers(group);
        let Some(held) = self.held.get_mut(&group) else { return };
        (held.replica, held.is_new, held.snapshot) = (held.replica.renamed(new_id(rng)), true, None);
        records::put_state(store, group, held);
        self.touched.insert(group);
    }

    fn note_incarnation(&mut self, cluster: &Cluster, store: &mut Store) {
        if self.incarnations.last() != Some(&cluster.incarnation()) {
            self.incarnations.push(cluster.incarnation());
            self.incarnations
                .drain(..self.incarnations.len().saturating_sub(REMEMBERED_INCARNATIONS));
            records::put_incarnations(store, &self.incarnations);
        }
    }

    /// Follows a new topology or incarnation, in the batch that stores it.
    pub(crate) fn follow_cluster(&mut self, cx: &mut Context<'_>) {
        let cluster = cx.cluster;
        self.note_incarnation(cluster, cx.store);
        let Some(topology) = cluster.topology().filter(|topology| topology.epoch() != self.epoch) else {
            return;
        };
        self.epoch = topology.epoch();
        // After all members were restored, the ring may lack groups that this node knows.
        let unknown = self.held.keys().filter(|group| !topology.groups().contains_key(group));
        unknown
            .copied()
            .collect::<Vec<_>>()
            .into_iter()
            .for_each(|group| self.remove(cx.store, group));
        self.generations
            .retain(|group, _| topology.groups().contains_key(group));
        for (&group, founding) in topology.groups() {
            if self.generations.insert(group, founding.generation) != Some(founding.generation) {
                self.begin_generation(cx, group, founding);
                self.claims.leaderless.remove(&group);
            }
            if cluster.ring.holds_group(group) {
                let empty = || Held::starting(group, State::empty(new_id(cx.rng)), founding.generation, true);
                self.held.entry(group).or_insert_with(empty);
                debug_assert_eq!(self.held[&group].generation, founding.generation, "old replicas end");
            } else if self.held.contains_key(&group) && !cx.store.is_given_up {
                self.remove(cx.store, group);
            }
            self.tending.add(group, cluster.now());
        }
        self.refresh_claims(cluster);
    }

    fn begin_generation(&mut self, cx: &mut Context<'_>, group: Group, founding: &Founding) {
        let me = cx.cluster.me();
        let mut founders = founding.founders.iter();
        let founder = founders.find(|founder| founder.node == me && self.incarnations.contains(&founder.incarnation));
        let unapplied = self
            .held
            .get(&group)
            .filter(|_| founder.is_some() && founding.is_repeated);
        for data in unapplied.into_iter().flat_map(|held| held.replica.unapplied()) {
            if let Ok(writes) = Writes::from_bytes(data.clone()) {
                cx.apply_writes(group, writes);
            }
        }
        let before = cx.store.frontiers.get(group).cloned().unwrap_or_default();
        self.remove(cx.store, group);
        let Some(founder) = founder else { return };
        let frontier = Frontier {
            revision: before.revision,
            remembered_bytes: before.remembered_bytes,
            is_inheriting: founding.is_repeated,
            ..Frontier::default()
        };
        cx.store.frontiers.set(group, frontier);
        if founding.is_repeated {
            let partition = cx.store.partition_of(group);
            cx.store.confirmation.unconfirm(cx.cluster, partition);
        }
        let state = State::founding(member_of(founder).id, founding.founders.iter().map(member_of).collect());
        let held = Held::starting(
            group,
            state,
            founding.generation,
            founder.incarnation == cx.cluster.incarnation(),
        );
        records::put_state(cx.store, group, &held);
        self.held.insert(group, held);
    }

    fn remove(&mut self, store: &mut Store, group: Group) {
        self.end_leading(group);
        self.end_writers(group);
        if let Some(held) = self.held.remove(&group) {
            held.sequences
                .iter()
                .for_each(|(_, sequence)| store.replica.disk_mut().delete_entry(group, *sequence));
            store.replica.disk_mut().put_group(group, None);
            store.frontiers.remove(group);
        }
    }

    /// This replica will not learn what has become of its entries.
    pub(super) fn end_writers(&mut self, group: Group) {
        let writers = self
            .held
            .get_mut(&group)
            .into_iter()
            .flat_map(|held| held.writers.drain(..));
        let told = || {
            Told::Failed(unknown(
                "the leader of the keys has changed before a majority had confirmed the write",
            ))
        };
        self.answers.extend(writers.map(|writer| (writer.asker, told())));
    }

    /// The disk has failed. This node takes part in no group until it is opened again.
    pub(crate) fn end_all(&mut self) {
        for group in self.held.keys().copied().collect::<Vec<_>>() {
            self.end_leading(group);
            self.end_writers(group);
        }
        debug_assert!(self.surveys.is_empty(), "a survey ends with its leaders");
        self.held.clear();
    }
}

fn member_of(founder: &Founder) -> Member {
    let id = xxh3_64(
        [founder.node.0, founder.incarnation]
            .map(u64::to_be_bytes)
            .as_flattened(),
    );
    Member {
        node: founder.node.0,
        id: id.max(1),
    }
}

fn new_id(rng: &mut StdRng) -> u64 {
    rng.random::<u64>().max(1)
}
