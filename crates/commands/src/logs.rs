//! Logs to stderr.

mod repetition;

use std::io::IsTerminal;

use clap::ValueEnum;
use serde::Serialize;
use tracing::level_filters::LevelFilter;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

use self::repetition::Repetition;

/// How log lines are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Plain text
    Text,
    /// One JSON object per line
    Json,
}

/// Parses `--log`: a level, and levels for single modules, separated by commas.
///
/// The parser of `tracing` takes a word that it does not know for the name of a module, and then turns off all others.
pub fn parse_filter(text: &str) -> Result<Targets, String> {
    let mut filter = Targets::new();
    for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
        filter = match part.split_once('=') {
            Some((module, level)) => filter.with_target(module.trim(), parse_level(level.trim())?),
            // All messages of this module.
            None if part.starts_with("annulus") => filter.with_target(part, LevelFilter::TRACE),
            None => filter.with_default(parse_level(part)?),
        };
    }
    Ok(filter)
}

fn parse_level(text: &str) -> Result<LevelFilter, String> {
    if text.eq_ignore_ascii_case("warning") {
        return Ok(LevelFilter::WARN);
    }
    let level = text.parse().ok().filter(|_| !text.is_empty());
    level.ok_or_else(|| {
        format!(
            "{text:?} is not a level; use off, error, warn, info, debug or trace, and for a single module annulus_http=debug"
        )
    })
}

/// Starts logging, also of panics. Otherwise nobody would notice a panic in a connection's task.
pub fn start(filter: &str, format: LogFormat, after_panic: fn()) {
    // The configuration has been checked, so this does not fail.
    let filter = parse_filter(filter).unwrap_or_else(|_| Targets::new().with_default(LevelFilter::INFO));
    // If stderr is a file on a full disk, reporting a failed log write to stderr would panic.
    let builder = tracing_subscriber::fmt()
        .with_max_level(LevelFilter::TRACE)
        .with_writer(std::io::stderr)
        .log_internal_errors(false);
    match format {
        LogFormat::Text => builder
            .with_ansi(std::io::stderr().is_terminal())
            .with_target(false)
            .finish()
            .with(Repetition::new())
            .with(filter)
            .init(),
        LogFormat::Json => builder
            .json()
            .flatten_event(true)
            .with_target(false)
            .finish()
            .with(Repetition::new())
            .with(filter)
            .init(),
    }
    std::panic::set_hook(Box::new(move |panic| {
        let place = panic.location().map(ToString::to_string).unwrap_or_default();
        let backtrace = std::backtrace::Backtrace::capture();
        let text = panic.payload_as_str().unwrap_or("panic without a message");
        if std::thread::current().name() == Some(annulus_storage::FileCheck::THREAD) {
            return tracing::warn!(place, "the engine could not read its files during a check: {text}");
        }
        tracing::error!(place, %backtrace, "internal error, please report it: {text}");
        after_panic();
    }));
}

#[cfg(test)]
mod tests {
    use tracing::Level;

    use super::parse_filter;

    #[test]
    fn levels_have_their_usual_names_in_any_case() {
        for (text, most) in [
            ("warning", Level::WARN),
            ("WARN", Level::WARN),
            ("Info", Level::INFO),
            ("error, annulus_http=Debug", Level::ERROR),
        ] {
            let filter = parse_filter(text).expect(text);
            assert!(filter.would_enable("annulus", &most), "{text}");
            assert!(!filter.would_enable("annulus", &Level::TRACE), "{text}");
        }
        let single = parse_filter("off,annulus_http=debug,annulus_node").expect("a filter");
        assert!(single.would_enable("annulus_http::server", &Level::DEBUG));
        assert!(single.would_enable("annulus_node", &Level::TRACE));
        assert!(!single.would_enable("annulus", &Level::ERROR));
    }

    #[test]
    fn an_unknown_level_is_refused_with_the_valid_ones() {
        for text in [
            "verbose",
            "warnings",
            "annulus_http=loud",
            "annulus_http=",
            "info,fatal",
        ] {
            let error = parse_filter(text).expect_err(text);
            assert!(
                error.contains("use off, error, warn, info, debug or trace"),
                "{text}: {error}"
            );
        }
    }
}
