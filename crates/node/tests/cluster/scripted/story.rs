//! Writes down what happens in a world: each event, and below it what the node does.

use std::collections::BTreeSet;
use std::time::Duration;

use annulus_node::{Effect, Input, Severity};
use annulus_protocol::Message;
use annulus_ring::NodeId;

use super::names::Names;
use super::render;
use crate::world::{Connection, Event, Flight, LOOKING, Watch};

/// The output of a script.
#[derive(Default)]
pub(super) struct Story {
    pub(super) names: Names,
    /// Whether to show heartbeats, clock hashes and log lines of level info.
    pub(super) verbose: bool,
    /// Whether to show the messages that close incarnations.
    pub(super) closing: bool,
    /// When the current command began.
    pub(super) begun: Duration,
    /// The last event, whose effects are not known yet.
    event: String,
    /// Whether to show the event even if nothing visible follows from it.
    matters: bool,
    /// The nodes whose running sync is shown.
    syncs: BTreeSet<NodeId>,
    /// Connections on which the next message of this kind will be lost. `None` means any kind that is shown.
    losing: Vec<(Connection, Option<String>)>,
    lines: Vec<String>,
}

impl Story {
    pub(super) fn take_lines(&mut self) -> Vec<String> {
        std::mem::take(&mut self.lines)
    }

    pub(super) fn say(&mut self, line: impl Into<String>) {
        self.lines.push(line.into());
    }

    /// Drops the next message of this kind on a connection. Without a kind, drops the next message that is shown.
    pub(super) fn lose_next(&mut self, connection: Connection, kind: Option<String>) -> Result<(), String> {
        if let Some(kind) = &kind
            && !Message::kinds().iter().any(|(_, known)| known == kind)
        {
            return Err(format!("there is no kind of message called {kind:?}"));
        }
        self.losing.push((connection, kind));
        Ok(())
    }

    pub(super) fn shows(&self, message: &Message) -> bool {
        match message {
            Message::Gossip { .. } | Message::ClockHashes { .. } | Message::Log { .. } => self.verbose,
            Message::Closing { .. } => self.verbose || self.closing,
            _ => true,
        }
    }

    /// Describes an input, and says whether to show it in any case.
    fn input(&mut self, node: NodeId, input: &Input) -> (String, bool) {
        let name = self.names.node(node);
        match input {
            Input::Client { id, .. } if *id == LOOKING => (String::new(), false),
            Input::Called { .. } => unreachable!("a script has one cluster"),
            Input::Client { id, request } => {
                let request = self.names.request_of_client(request);
                (format!("{name} <- client {}: {request}", id.0), true)
            }
            Input::Message { from, message } => {
                let title = self.names.title(*from, node, message);
                let event = format!("{name} <- {} {title}", self.names.node(*from));
                (event, self.shows(message))
            }
            Input::Heartbeat { from, .. } => (format!("{name} hears {}", self.names.node(*from)), false),
            Input::ConnectionUp { hello } => {
                let other = hello.record.member.name.as_str();
                (format!("{name} connects to {other}"), false)
            }
            Input::ConnectionDown { peer } => (format!("{name} loses its link to {}", self.names.node(*peer)), false),
            Input::ConnectionFull { peer, .. } => {
                (format!("{name}'s link to {} is full", self.names.node(*peer)), true)
            }
            Input::Accepted { hello } => {
                let opener = hello.record.member.name.as_str();
                (format!("{name} accepts a link from {opener}"), false)
            }
            Input::Synced { .. } => (format!("{name}'s sync returns"), self.syncs.contains(&node)),
            Input::StorageFailed { reason } => (format!("{name}'s disk fails: {reason}"), true),
            Input::Unreached { contact, reason, .. } => {
                (format!("{name} cannot reach {}: {reason}", contact.address), false)
            }
            Input::DuplicateName { address } => (format!("{name} hears of another {name} at {address}"), true),
            Input::FreeSpace { bytes } => (format!("{name} has {bytes} bytes free"), true),
            Input::Fetched { .. } => unreachable!("a script has all records in memory"),
            Input::ClientsLeft(_) => (format!("clients of {name} have left"), true),
            Input::Measured(_) => (format!("{name} is measured"), false),
        }
    }

    fn effect(&mut self, node: NodeId, effect: &Effect) -> Option<String> {
        let name = self.names.node(node);
        match effect {
            Effect::Reply { id, .. } if *id == LOOKING => None,
            Effect::Call(_) => unreachable!("a script has one cluster"),
            Effect::Reply { id, reply } => Some(format!("{name} -> client {}: {}", id.0, self.names.reply(reply))),
            Effect::Send { to, message } => {
                let (title, details) = (self.names.title(node, *to, message), self.names.details(message));
                let colon = match (message, details.is_empty()) {
                    (_, true) => "",
                    (Message::Write(_) | Message::Read(_) | Message::Forward(_), false) => " ",
                    (Message::List(_), false) => " ",
                    (_, false) => ": ",
                };
                let shown = format!("{name} -> {} {title}{colon}{details}", self.names.node(*to));
                self.shows(message).then_some(shown)
            }
            Effect::Fetch { .. } => unreachable!("a script has all records in memory"),
            Effect::Sync { .. } => Some(format!("{name} begins a sync")),
            Effect::Log { severity, text } => {
                let said = match severity {
                    Severity::Info if !self.verbose => return None,
                    Severity::Info => "logs",
                    Severity::Warn => "warns",
                    Severity::Error => "reports an error",
                };
                Some(format!("{name} {said}: {}", self.names.log_line(text)))
            }
            Effect::Connect { .. } | Effect::Formed { .. } => None,
        }
    }
}

impl Watch for Story {
    fn on_event(&mut self, now: Duration, node: NodeId, event: Event<'_>) {
        let name = self.names.node(node);
        (self.event, self.matters) = match event {
            Event::Start { incarnation } => {
                self.names.add_incarnation(node, incarnation);
                (format!("{name} starts"), true)
            }
            Event::Timer => {
                let after = render::time(now - self.begun);
                (format!("after {after}, a timer of {name}"), false)
            }
            Event::Input(input) => self.input(node, input),
        };
    }

    fn on_effects(&mut self, node: NodeId, effects: &[Effect]) {
        for effect in effects {
            if let Effect::Formed { cluster, .. } = effect {
                self.names.formed(cluster.clone());
            }
        }
        // A sync alone is not worth showing: a node also syncs what its peers report about their disks.
        let is_sync = |effect: &Effect| matches!(effect, Effect::Sync { .. });
        let (mut shown, mut matters) = (Vec::new(), self.matters);
        for effect in effects {
            if let Some(line) = self.effect(node, effect) {
                matters |= !is_sync(effect);
                shown.push(format!("  {line}"));
            }
        }
        if effects.iter().any(is_sync) {
            if matters {
                self.syncs.insert(node)
            } else {
                self.syncs.remove(&node)
            };
        }
        if matters {
            self.lines.push(std::mem::take(&mut self.event));
            self.lines.append(&mut shown);
        }
    }

    fn on_lost(&mut self, flight: &Flight) {
        let Flight {
            connection: (from, to),
            message,
        } = flight;
        if self.shows(message) {
            let title = self.names.title(*from, *to, message);
            let (from, to) = (self.names.node(*from), self.names.node(*to));
            self.say(format!("{from} -> {to} {title} is lost"));
        }
    }

    fn loses(&mut self, flight: &Flight) -> bool {
        let is_lost = |(connection, kind): &(Connection, Option<String>)| {
            let fits = |kind: &String| kind == flight.message.kind();
            *connection == flight.connection && kind.as_ref().map_or(self.shows(&flight.message), fits)
        };
        let Some(place) = self.losing.iter().position(is_lost) else {
            return false;
        };
        self.losing.remove(place);
        self.on_lost(flight);
        true
    }
}
