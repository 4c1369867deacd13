//! Tests of encodings, frames and the handshake, with valid and with damaged input.
#![allow(clippy::unwrap_used)]

mod access;
mod changes;
mod frames;
mod golden;
mod groups;
mod handshake;
mod heartbeats;
mod hostile;
mod inspect;
mod links;
mod members;
mod messages;
mod packed;
mod reads;
mod samples;
mod strategies;
