//! Tests clusters of real nodes in one thread, with crashes, pauses and cut connections.
#![allow(clippy::unwrap_used)]

mod accounts;
mod clocks;
mod closing;
mod consumers;
mod costs;
mod declarations;
mod epochs;
mod expiry;
mod explanations;
mod failures;
mod feeds;
mod forged;
mod full_disks;
mod giving_back;
mod handoff;
mod identity;
mod interleavings;
mod lost_nodes;
mod options;
mod patches;
mod placed;
mod recovery;
mod region_lag;
mod regions;
mod requests;
mod restored;
mod review;
mod ring_changes;
mod scripted;
mod sessions;
mod testbed;
mod traffic;
mod typed;
mod windows;
mod world;
