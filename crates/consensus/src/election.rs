//! When each voter of a log without a leader campaigns.
//!
//! **The rule.** After a new term, a voter's place and a random delay are added last, after every other wait. Otherwise voters that have split a vote
//! would campaign at the same moment again, for ever.

use std::time::Duration;

use annulus_causality::Instant;

use crate::log::Replica;

/// How long a voter has for its campaign before the next one begins, beyond the round trips and syncs. It grows if there is no winner.
const TURN: Duration = Duration::from_millis(200);
const LONGEST_TURNS: u32 = 4;
/// A vote takes up to two syncs of a disk that does not count as stuck.
const LONGEST_VOTE: Duration = Duration::from_millis(4500);

/// A voter's plan to campaign.
#[derive(Clone, Copy, Debug)]
pub struct Election {
    /// Its term when it made the plan. A later one shows that somebody else is about to win.
    term: u64,
    /// When it campaigns.
    at: Instant,
    attempts: u32,
}

/// What a voter knows about the turns in its log.
#[derive(Clone, Copy, Debug)]
pub struct Turns {
    /// How many turns come before its own.
    pub place: u32,
    /// How many voters can be reached, itself included. Those that are leaving do not count.
    pub live_voters: u32,
    /// The longest round trip to another replica.
    pub round_trip: Duration,
    /// How long its own syncs take.
    pub sync_time: Duration,
}

impl Turns {
    /// The plan after a look at the replica, which campaigns if its turn has come. The first plan begins at `start`. `draw` gives a random number from 0 to 1.
    pub fn follow(
        self,
        plan: Option<Election>,
        replica: &mut Replica,
        (now, start): (Instant, Instant),
        draw: impl FnOnce() -> f64,
    ) -> Election {
        let term = replica.term();
        match plan {
            None => self.first(start, term, replica.is_candidate()),
            Some(planned) if planned.term < term => self.after_new_term(planned, now, term, draw()),
            Some(planned) if planned.at <= now => {
                replica.campaign();
                self.after_campaign(planned, now, draw())
            }
            Some(planned) => planned,
        }
    }

    /// The plan when the log has just lost its leader.
    fn first(self, start: Instant, term: u64, is_candidate: bool) -> Election {
        Election {
            term,
            at: start + self.round_trip + self.length(0) * (self.place + u32::from(is_candidate)),
            attempts: 0,
        }
    }

    /// The plan after this voter or another one has become a candidate. `draw` is a random number from 0 to 1.
    fn after_new_term(self, before: Election, now: Instant, term: u64, draw: f64) -> Election {
        let attempts = before.attempts;
        let votes_due = now + self.length(attempts).max(wait_for_votes(attempts));
        Election {
            term,
            at: self.after(votes_due, self.place, attempts, draw),
            attempts,
        }
    }

    /// The plan after this voter has asked whether it could win. It waits one turn for each voter.
    fn after_campaign(self, before: Election, now: Instant, draw: f64) -> Election {
        let attempts = before.attempts + 1;
        Election {
            term: before.term,
            at: self.after(now, self.live_voters, attempts, draw),
            attempts,
        }
    }

    /// Adds `count` turns to `start`, and a random delay, because two voters can have the same place.
    fn after(self, start: Instant, count: u32, attempts: u32, draw: f64) -> Instant {
        start + self.length(attempts) * count + self.length(0).mul_f64(draw)
    }

    fn length(self, attempts: u32) -> Duration {
        // The candidate and then a voter each need a sync, and may first have to wait for one that is running.
        (TURN + 3 * self.round_trip + 4 * self.sync_time) * attempts.clamp(1, LONGEST_TURNS)
    }
}

/// The least time that an election gets after `attempts` campaigns. A voter does not know how slow the disks of the others are.
fn wait_for_votes(attempts: u32) -> Duration {
    TURN.saturating_mul(2_u32.saturating_pow(attempts) - 1)
        .min(LONGEST_VOTE)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// When a voter campaigns again after a split vote at the time 0.
    fn after_split_vote(place: u32, attempts: u32, draw: f64) -> Instant {
        let turns = Turns {
            place,
            live_voters: 2,
            round_trip: Duration::from_millis(20),
            sync_time: Duration::from_millis(5),
        };
        let before = Election {
            term: 1,
            at: Instant::ZERO,
            attempts,
        };
        turns.after_new_term(before, Instant::ZERO, 2, draw).at
    }

    #[test]
    fn voters_take_turns_however_often_they_have_campaigned() {
        for attempts in 0..40 {
            let first = after_split_vote(0, attempts, 0.0);
            assert!(first >= Instant::ZERO + wait_for_votes(attempts), "{attempts}");
            assert!(after_split_vote(1, attempts, 0.0) >= first + TURN, "{attempts}");
            assert!(after_split_vote(0, attempts, 1.0) >= first + TURN, "{attempts}");
        }
    }
}
