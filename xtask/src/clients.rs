//! Tests what programs in other languages use: the client libraries, and the OpenAPI description. Needs Python and Node.js.

use std::io::{BufRead as _, BufReader};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::thread;

use crate::{kubernetes, programs, python};

/// The default ports of the Python tests overlap with those of the console's tests.
const PYTHON_PORTS: [(&str, &str); 2] = [("ANNULUS_HTTP_BASE", "22300"), ("ANNULUS_PEER_BASE", "22800")];

/// Checks and tests the libraries in `clients/` on real clusters. Both at the same time, because their tests mostly wait for nodes.
pub(crate) fn check(root: &Path) -> Result<(), String> {
    let annulus = programs::build(root)?.join("annulus");
    together(|| check_python(root, &annulus), || check_typescript(root, &annulus))
}

fn check_python(root: &Path, annulus: &Path) -> Result<(), String> {
    let tools = python::install(root, "clients", &["--editable", "clients/python[dev]"])?;
    let run_in = |folder: &str, arguments: &[&str]| {
        let mut command = Command::new(tools.join(arguments[0]));
        command
            .args(&arguments[1..])
            .env("ANNULUS_BIN", annulus)
            .envs(PYTHON_PORTS);
        crate::run_in(&root.join(folder), &mut command)
    };
    let run = |arguments: &[&str]| run_in("clients/python", arguments);
    // Django's own tests mostly wait: for their download, and until values expire.
    together(
        || run(&["python", "tests/django_suite.py"]),
        || {
            // The tests of the Helm chart are checked here, because their own gate does not always run.
            for folder in ["clients/python", kubernetes::TESTS] {
                run_in(folder, &["ruff", "check"])?;
                run_in(folder, &["ruff", "format", "--check"])?;
                run_in(folder, &["mypy"])?;
            }
            run(&["pytest", "--quiet"])
        },
    )
}

fn check_typescript(root: &Path, annulus: &Path) -> Result<(), String> {
    let npm = |folder: &Path, arguments: &[&str]| {
        crate::run_in(folder, Command::new("npm").args(arguments).env("ANNULUS_BIN", annulus))
    };
    let library = root.join("clients/typescript");
    let frameworks = library.join("tests/frameworks");
    npm(&library, &["ci"])?;
    together(
        || npm(&frameworks, &["ci"]),
        || npm(&library, &["run", "lint"]).and_then(|()| npm(&library, &["test"])),
    )?;
    // Not at the same time as the library's tests, which build the files that these load.
    npm(&frameworks, &["test"])
}

/// Runs two checks at the same time, and waits for both.
fn together(
    first: impl FnOnce() -> Result<(), String> + Send,
    second: impl FnOnce() -> Result<(), String>,
) -> Result<(), String> {
    thread::scope(|scope| {
        let first = scope.spawn(first);
        let second = second();
        first.join().map_err(|_| "a check of the libraries panicked")??;
        second
    })
}

/// Sends random requests to a node, and compares the answers with the OpenAPI description.
pub(crate) fn check_description(root: &Path) -> Result<(), String> {
    let annulus = programs::build(root)?.join("annulus");
    let tools = python::install(root, "api", &["schemathesis==4.32.5"])?;
    let node = Node::start(&annulus)?;
    let settings = "crates/http/tests/schemathesis/schemathesis.toml";
    let mut command = Command::new(tools.join("schemathesis"));
    command.args([
        "--config-file",
        settings,
        "run",
        "--max-time",
        "40",
        "--warnings",
        "off",
        "--no-color",
    ]);
    command.args(["--phases", "examples,coverage,fuzzing"]);
    crate::run(command.arg(format!("http://{}/openapi.json", node.address)))
}

/// A node that stops at the end.
pub(crate) struct Node {
    process: Child,
    pub(crate) address: String,
}

impl Node {
    pub(crate) fn start(annulus: &Path) -> Result<Node, String> {
        let free = TcpListener::bind("127.0.0.1:0").and_then(|listener| listener.local_addr());
        let address = free.map_err(|error| error.to_string())?.to_string();
        let mut process = Command::new(annulus)
            .args(["dev", "--http", &address])
            .stderr(Stdio::piped())
            .spawn()
            .map_err(|error| format!("cannot start {}: {error}", annulus.display()))?;
        let mut log = BufReader::new(process.stderr.take().ok_or("a node without a log")?).lines();
        let node = Node { process, address };
        // The node writes this when it is ready.
        log.by_ref()
            .map_while(Result::ok)
            .find(|line| line.starts_with("One node serves"))
            .ok_or("the node has stopped before it was ready")?;
        // The node would wait if nobody read its log.
        thread::spawn(move || log.for_each(drop));
        Ok(node)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // SIGTERM, so that the node deletes its data.
        let _ = Command::new("kill").arg(self.process.id().to_string()).status();
        let _ = self.process.wait();
    }
}
