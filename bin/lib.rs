//! The `annulus` program: it runs a node (`serve`), checks a configuration (`config check`), and calls the other commands, which are in `crates/commands`.
//!
//! It is a library so that Cargo compiles it beside the crates that it uses. A binary would wait for all of them.

mod dev;
mod runtime;
mod serve;
mod signals;

use std::path::PathBuf;
use std::process::ExitCode;

use annulus_commands::migrate;
use annulus_config::{Arguments, Config, ConfigError, security};
use clap::{CommandFactory as _, Parser, Subcommand};

/// Measured: a PUT costs about a tenth less with this allocator than with the default one.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// A sharded, replicated key-value store on consistent hashing
#[derive(Parser)]
#[command(name = "annulus", version = env!("BUILD_VERSION"), arg_required_else_help = true)]
struct Program {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run a node
    #[command(after_help = LAYERS)]
    Serve(Arguments),
    /// Start a cluster of one node, for trying things out
    Dev(dev::Dev),
    /// Move the data of a stopped node to another storage engine
    Migrate(migrate::Migrate),
    /// Inspect a node's configuration
    #[command(subcommand)]
    Config(ConfigCommand),
    #[command(flatten)]
    Client(annulus_commands::Command),
    /// Print a completion script for a shell
    Completions { shell: clap_complete::Shell },
    /// Write a man page for each command into a directory
    #[command(hide = true)]
    ManPages { directory: PathBuf },
}

#[derive(Subcommand)]
enum ConfigCommand {
    /// Check the configuration that `serve` would run with, and print it as TOML
    #[command(after_help = LAYERS)]
    Check(Arguments),
}

const LAYERS: &str = "Each option can also be set in the environment (--max-value-bytes is ANNULUS_MAX_VALUE_BYTES) \
    and in the TOML file (max-value-bytes = \"1MiB\"). Flags override environment variables, which override the file.";

/// Exit status for a configuration that stays invalid until somebody corrects it. Clap uses the same one for wrong arguments.
const BAD_CONFIGURATION: u8 = 2;

/// Runs the command that the arguments name.
pub fn main() -> ExitCode {
    match Program::parse().command {
        Command::Serve(arguments) => configured(arguments, serve::run),
        Command::Dev(dev) => dev.run().unwrap_or_else(|error| refuse(&error)),
        Command::Migrate(migrate) => migrate.run(),
        Command::Config(ConfigCommand::Check(arguments)) => configured(arguments, |config| {
            print!("{}", config.to_toml());
            ExitCode::SUCCESS
        }),
        Command::Client(command) => annulus_commands::run(command),
        Command::Completions { shell } => {
            // Written in one go: clap_complete panics if stdout is closed.
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Program::command(), "annulus", &mut script);
            match std::io::Write::write_all(&mut std::io::stdout(), &script) {
                Ok(()) => ExitCode::SUCCESS,
                Err(_) => ExitCode::FAILURE,
            }
        }
        Command::ManPages { directory } => match clap_mangen::generate_to(Program::command(), &directory) {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => {
                eprintln!(
                    "annulus: cannot write the man pages to {}: {error}",
                    directory.display()
                );
                ExitCode::FAILURE
            }
        },
    }
}

fn configured(arguments: Arguments, then: impl FnOnce(&Config) -> ExitCode) -> ExitCode {
    match Config::load(arguments).and_then(|config| security::load(&config).map(|_| config)) {
        Ok(config) => then(&config),
        Err(error) => refuse(&error),
    }
}

fn refuse(error: &ConfigError) -> ExitCode {
    if error.may_pass {
        eprintln!("annulus: {error}");
        return ExitCode::FAILURE;
    }
    eprintln!("annulus: invalid configuration: {error}");
    ExitCode::from(BAD_CONFIGURATION)
}
