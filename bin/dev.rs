//! `annulus dev`: one node for trying things out.

use std::ffi::OsStr;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use annulus_config::{Arguments, Config, ConfigError, Endpoint};
use clap::Parser;

use crate::serve;

/// The arguments of `annulus dev`.
#[derive(clap::Args)]
pub(crate) struct Dev {
    /// Address to listen on for clients; with port 0, the system chooses a free one. The first line on stdout is the address
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:8101")]
    http: Endpoint,
    /// Keep the data in this directory [default: a temporary one, which is deleted at the end]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Allow an address beyond loopback, where anybody who reaches the node can read and change everything
    #[arg(long)]
    insecure: bool,
}

/// Arguments of `annulus serve`, so that both commands check them in the same way.
#[derive(Parser)]
struct Serve {
    #[command(flatten)]
    arguments: Arguments,
}

impl Dev {
    pub(crate) fn run(self) -> Result<ExitCode, ConfigError> {
        let temporary = std::env::temp_dir().join(format!("annulus-dev-{}", std::process::id()));
        let directory = self.data_dir.as_deref().unwrap_or(&temporary);
        let config = configuration(&self.http, directory, self.insecure)?;
        let kept = match self.data_dir {
            Some(_) => format!("its data is in {}", directory.display()),
            None => "its data is deleted when it stops".to_owned(),
        };
        let status = serve::run_and(&config, move |address| greet(address, &kept));
        if self.data_dir.is_none()
            && let Err(error) = std::fs::remove_dir_all(&temporary)
            && error.kind() != std::io::ErrorKind::NotFound
        {
            eprintln!("annulus: cannot delete {}: {error}", temporary.display());
        }
        Ok(status)
    }
}

/// Prints the address to stdout, for programs that use the node in their tests, and says on stderr what to try.
fn greet(address: &str, kept: &str) {
    // A program may have closed its end. The node serves it all the same.
    let _ = writeln!(io::stdout(), "http://{address}");
    let _ = writeln!(
        io::stderr(),
        "One node serves on http://{address}, and {kept}. Stop it with Ctrl-C. Try:\n\n  \
         curl -X PUT --data 'hello' http://{address}/v1/kv/greetings/hello\n  \
         curl http://{address}/v1/kv/greetings/hello\n"
    );
}

/// One copy of each key, and a free port for other nodes, of which there are none.
fn configuration(http: &Endpoint, directory: &Path, insecure: bool) -> Result<Config, ConfigError> {
    // Nobody balances load over a single node, so it stops without a delay.
    let fixed = "annulus --name dev --bootstrap-expect 1 --replicas 1 --peer 127.0.0.1:0 --log warn --drain-delay 0s";
    let (fixed, http) = (
        fixed.split(' ').chain(insecure.then_some("--insecure")),
        http.to_string(),
    );
    let words = fixed.chain(["--http", &http, "--data-dir"]).map(OsStr::new);
    let serve = Serve::parse_from(words.chain([directory.as_os_str()]));
    // In a shell for client commands, this variable names an administrator's certificate.
    let environment = |variable: &str| std::env::var_os(variable).filter(|_| variable != "ANNULUS_CERTIFICATE");
    Config::load_with(serve.arguments, environment, annulus_config::memory_limit())
}
