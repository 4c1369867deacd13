//! What a node must know of its cluster after a restart.

use annulus_membership::{ClusterId, Known, MemberRecord, Secret, Vote};

use crate::stored::{OpenError, Records, array, encoded, encoded_all, read_all};

const INCARNATION: &str = "incarnation";
const SECRET: &str = "founder-secret";
const VOTE: &str = "vote";
const CLUSTER: &str = "cluster";
const DECLARED_LOST: &str = "declared-lost";
const GIVEN_UP: &str = "given-up";
const RESTORED: &str = "restored";
const KEPT_OUT: &str = "kept-out";
const MEMBERS: &str = "members";

/// These records, as loaded when the node starts.
#[derive(Debug)]
pub(super) struct Memory {
    pub(super) incarnation: u64,
    /// See [`put_restored`].
    pub(super) is_restored: bool,
    pub(super) is_kept_out: bool,
    pub(super) secret: Option<Secret>,
    pub(super) vote: Option<Vote>,
    pub(super) known: Option<Known>,
}

impl Memory {
    pub(super) fn load(records: &impl Records) -> Result<Memory, OpenError> {
        let members = read_all(&|name| records.get(name), MEMBERS, MemberRecord::decode)?;
        Ok(Memory {
            incarnation: records.array(INCARNATION)?.map_or(0, u64::from_be_bytes),
            is_restored: records.is_set(RESTORED)?,
            is_kept_out: records.is_set(KEPT_OUT)?,
            secret: records.array(SECRET)?.map(Secret::new),
            vote: records.read(VOTE, Vote::decode)?,
            known: (records.get(CLUSTER)?.map(|bytes| decode_cluster(&bytes, members))).transpose()?,
        })
    }
}

pub(super) fn put_incarnation(records: &mut impl Records, incarnation: u64) {
    records.put(INCARNATION, &incarnation.to_be_bytes());
}

/// Records whether this node was started as an old copy, and has not served since.
pub(super) fn put_restored(records: &mut impl Records, is_restored: bool) {
    records.put(RESTORED, &[u8::from(is_restored)]);
}

pub(super) fn put_kept_out(records: &mut impl Records, is_kept_out: bool) {
    records.put(KEPT_OUT, &[u8::from(is_kept_out)]);
}

pub(super) fn put_secret(records: &mut impl Records, secret: &Secret) {
    records.put(SECRET, secret.bytes());
}

pub(crate) fn put_vote(records: &mut impl Records, vote: &Vote) {
    records.put(VOTE, &encoded(|out| vote.encode(out)));
}

pub(crate) fn put_cluster(records: &mut impl Records, id: ClusterId, key: &Secret) {
    let bytes = [&id.0[..], &key.bytes()[..]].concat();
    records.put(CLUSTER, &bytes);
}

/// Records that this directory must never serve again.
pub(crate) fn put_given_up(records: &mut impl Records) {
    records.put(GIVEN_UP, &[1]);
}

/// Whether this directory must never serve again. A directory of format 6 may have been lost and added again. It still serves if it `has_place` in the ring.
pub(crate) fn is_given_up(records: &impl Records, has_place: bool) -> bool {
    let is_set = |name| records.is_set(name).unwrap_or(false);
    is_set(GIVEN_UP) || (!has_place && is_set(DECLARED_LOST))
}

pub(super) fn put_members<'a>(records: &mut impl Records, members: impl Iterator<Item = &'a MemberRecord>) {
    records.put(MEMBERS, &encoded_all(members, MemberRecord::encode));
}

fn decode_cluster(bytes: &[u8], members: Vec<MemberRecord>) -> Result<Known, OpenError> {
    let bytes: [u8; 48] = array(CLUSTER, bytes)?;
    let (id, key) = bytes.split_at(16);
    Ok(Known {
        cluster: ClusterId(array(CLUSTER, id)?),
        key: Secret::new(array(CLUSTER, key)?),
        members,
    })
}
