//! Tests of names, rings, plans and topologies.
#![allow(clippy::unwrap_used)]

mod common;
mod golden;
mod layout;
mod least_movement;
mod machines;
mod parse;
mod partition_map;
mod planner;
mod regions;
mod ring;
mod topology;
