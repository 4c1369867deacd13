//! `annulus-faults` tests and measures clusters of real processes.
//!
//! Each command has its own folder. `run` injects faults under load, and checks the replies that clients received. `modes` and
//! `figures` measure. They share only `cluster`, which runs the nodes. `rolling` restarts nodes in an orderly way, and checks the replies
//! as `run` does. `drill` takes a region away from a cluster that `scripts/cluster` runs, and `drill-strong`
//! does that to a strong bucket. `strong` has the clients of strong buckets for `run` and `rolling`.

mod arguments;
mod cluster;
mod drill;
mod error;
mod figures;
mod modes;
mod rolling;
mod run;
mod say;
mod strong;

use std::process::ExitCode;

use arguments::{Command, Drill, DrillStrong, Figures, Modes, Program, Rolling, Run};
use clap::Parser as _;
use clap::error::ErrorKind;
use cluster::space;
use error::Error;
use run::nemesis::{self, Needs};
use run::network::Means;
use say::say;

/// The exit status for invalid arguments, and for runs that could not be carried out.
const BAD: u8 = 2;
/// The exit status after an interrupt, as in shells.
const INTERRUPTED: u8 = 130;

fn main() -> ExitCode {
    let program = match Program::try_parse() {
        Ok(program) => program,
        Err(error) if matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion) => {
            print!("{error}");
            return ExitCode::SUCCESS;
        }
        Err(error) => {
            let text = error.to_string();
            let line = text.lines().next().unwrap_or_default();
            return bad(line.strip_prefix("error: ").unwrap_or(line));
        }
    };
    // Whether everything is as promised, or `None` after an interrupt.
    let done = match program.command {
        Command::Run(arguments) => run(*arguments),
        Command::Modes(arguments) => modes(arguments),
        Command::Figures(arguments) => figures(arguments),
        Command::Rolling(arguments) => rolling(arguments),
        Command::Drill(arguments) => drill(&arguments),
        Command::DrillStrong(arguments) => drill_strong(arguments),
        Command::List => return list(),
    };
    match done {
        Ok(Some(is_good)) => ExitCode::from(u8::from(!is_good)),
        Ok(None) => {
            eprintln!("annulus-faults: interrupted; all processes that it started have ended");
            ExitCode::from(INTERRUPTED)
        }
        Err(why) => bad(&why),
    }
}

fn bad(why: &str) -> ExitCode {
    eprintln!("annulus-faults: {why}");
    ExitCode::from(BAD)
}

fn list() -> ExitCode {
    for nemesis in nemesis::ALL {
        say(format_args!("{:<10} {}", nemesis.name, nemesis.about));
        let here = match nemesis.needs.check() {
            Ok(()) => "can run here".to_owned(),
            Err(why) => format!("cannot run here: {why}"),
        };
        say(format_args!("{:<10} needs {}; {here}", "", nemesis.needs.text()));
    }
    ExitCode::SUCCESS
}

fn run(mut arguments: Run) -> Result<Option<bool>, String> {
    arguments.complete()?;
    let mounts = arguments
        .nemesis
        .iter()
        .any(|nemesis| nemesis.needs == Needs::SmallDisks);
    let wires = arguments.network == Means::Namespaces;
    if mounts || wires {
        space::become_inside(wires)?;
    }
    let seed = arguments.seed.unwrap_or_else(rand::random);
    let report = carry_out(run::run(&arguments, seed))?;
    Ok(report.map(|report| report.is_clean()))
}

fn modes(mut arguments: Modes) -> Result<Option<bool>, String> {
    arguments.complete()?;
    let table = carry_out(modes::run(&arguments))?;
    Ok(table.map(|table| {
        say(table.show(arguments.form()));
        !table.breaks_a_promise()
    }))
}

fn figures(mut arguments: Figures) -> Result<Option<bool>, String> {
    arguments.complete()?;
    let measured = carry_out(figures::run(&arguments))?;
    Ok(measured.map(|measured| {
        say(measured.show());
        !measured.misses()
    }))
}

fn rolling(mut arguments: Rolling) -> Result<Option<bool>, String> {
    arguments.complete()?;
    carry_out(rolling::run(&arguments))
}

fn drill(arguments: &Drill) -> Result<Option<bool>, String> {
    carry_out(drill::run(arguments))
}

fn drill_strong(mut arguments: DrillStrong) -> Result<Option<bool>, String> {
    arguments.complete()?;
    carry_out(drill::strong::run(&arguments))
}

fn carry_out<T>(command: impl Future<Output = Result<T, Error>>) -> Result<T, String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| error.to_string())?;
    runtime.block_on(command).map_err(|error| error.to_string())
}
