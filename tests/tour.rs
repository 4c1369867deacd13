//! Tests the documentation: commands have the output that is shown, and links, options, metrics and files exist.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

use crate::support::{BINARY, Cluster, run};

/// The number of nodes that `scripts/cluster up` starts.
const NODES: usize = 3;
/// Stands for output that differs from run to run.
const ANYTHING: char = '…';

#[test]
fn every_command_of_the_readme_does_what_it_shows() {
    run_document("README.md", 10);
}

#[test]
fn every_command_of_the_tour_does_what_it_shows() {
    run_document("docs/tour.md", 30);
}

#[test]
fn every_command_about_strong_buckets_does_what_it_shows() {
    run_document("docs/strong.md", 5);
}

#[test]
fn every_command_of_the_http_reference_does_what_it_shows() {
    run_document("docs/http-api.md", 20);
}

#[test]
fn every_command_of_the_page_on_counters_sets_and_maps_does_what_it_shows() {
    run_document("docs/http-types.md", 12);
}

#[test]
fn every_command_of_the_page_on_the_command_line_does_what_it_shows() {
    run_document("docs/command-line.md", 15);
}

#[test]
fn every_command_of_the_page_on_importing_does_what_it_shows() {
    run_document("docs/importing.md", 8);
}

#[test]
fn every_command_of_the_page_on_ring_changes_does_what_it_shows() {
    run_document("docs/ring.md", 6);
}

#[test]
fn every_command_of_the_operations_guide_does_what_it_shows() {
    run_document("docs/runbook.md", 2);
}

#[test]
fn every_command_of_the_security_guide_does_what_it_shows() {
    run_document("docs/security.md", 15);
}

#[test]
fn every_command_of_the_page_on_links_does_what_it_shows() {
    run_document("docs/links.md", 30);
}

#[test]
fn every_command_of_the_page_on_backups_does_what_it_shows() {
    run_document("docs/backup.md", 20);
}

#[test]
fn the_replication_modes_page_has_the_output_that_is_shown() {
    run_document("docs/replication-modes.md", 5);
}

#[test]
fn the_configuration_of_the_installation_guide_is_valid() {
    let guide = fs::read_to_string(root().join("docs/install.md")).unwrap();
    let is_setting = |line: &&str| line.split_once(" = ").is_some_and(|(name, _)| !name.contains(' '));
    let settings: Vec<&str> = guide
        .lines()
        .filter_map(|line| line.strip_prefix("    "))
        .filter(is_setting)
        .collect();
    assert!(settings.len() >= 7, "the guide shows only {settings:?}");
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("annulus.toml");
    let certs = folder.path().to_str().unwrap();
    assert!(
        run(&["cert", "cluster", "--dir", certs, "n1=10.0.0.1"])
            .status
            .success()
    );
    let settings = settings
        .join("\n")
        .replace("/etc/annulus/node.pem", &format!("{certs}/n1.pem"));
    fs::write(&file, settings).unwrap();
    let checked = run(&["config", "check", "--config", file.to_str().unwrap()]);
    assert!(checked.status.success(), "{}", String::from_utf8_lossy(&checked.stderr));
}

/// Runs the commands in the `console` blocks of a document, and compares their output. There must be more than `least` commands.
fn run_document(document: &str, least: usize) {
    let steps = steps(&fs::read_to_string(root().join(document)).unwrap());
    assert!(steps.len() > least, "{document} has only {} steps", steps.len());
    let mut tour = Tour::begin(if steps[0].command.ends_with("--secure") {
        Cluster::start_secure(NODES, &[])
    } else {
        Cluster::start(NODES)
    });
    for step in &steps {
        // Links and backups take a moment. A reader who types is slow enough.
        let is_one_of = |reads: &[&str]| reads.iter().any(|read| step.command.starts_with(read));
        let waits = is_one_of(&["annulus backup status", "annulus backup history"])
            || (!tour.others.is_empty() && is_one_of(&["annulus get ", "annulus link list"]));
        let deadline = Instant::now() + Duration::from_secs(30);
        while waits
            && Instant::now() < deadline
            && matches(&step.shown, &tour.take(&format!("{} || true", step.command))).is_err()
        {
            std::thread::sleep(Duration::from_millis(100));
        }
        let output = tour.take(&step.command);
        if let Err(missing) = matches(&step.shown, &output) {
            panic!(
                "$ {}\nthe output differs from {document}; this line is missing: {missing}\n--- output\n{output}",
                step.command
            );
        }
    }
    assert!(tour.is_down, "the tour ends with scripts/cluster down");
}

#[test]
fn explanations_work_as_documented() {
    run_document("docs/explanations.md", 6);
}

#[test]
fn relative_links_are_valid() {
    for (path, text) in documents() {
        for target in links(&text) {
            let (file, heading) = target.split_once('#').unwrap_or((target, ""));
            let there = if file.is_empty() {
                path.clone()
            } else {
                path.parent().unwrap().join(file)
            };
            assert!(
                there.exists(),
                "{}: the target of the link {target} does not exist",
                path.display()
            );
            let anchored = heading.is_empty() || headings(&fs::read_to_string(&there).unwrap()).contains(heading);
            assert!(
                anchored,
                "{}: the heading of the link {target} does not exist",
                path.display()
            );
        }
    }
}

#[test]
fn names_in_the_documents_exist() {
    let cluster = Cluster::start(1);
    let (mut metrics, mut options) = (metrics(&cluster), options(&COMMANDS));
    metrics.extend(metrics_of_backups());
    options.extend(OTHER_OPTIONS.map(str::to_owned));
    options.extend(TOOLS.into_iter().flat_map(declared_options));
    options.extend(script_options("scripts/cluster"));
    for (path, text) in documents() {
        let mut missing = BTreeSet::new();
        for word in code_words(&text) {
            let known = match word.split_at_checked(2) {
                Some(("an", _)) if word.starts_with("annulus_") => metrics.contains(word),
                Some(("--", _)) => options.contains(word.split_once('=').map_or(word, |(option, _)| option)),
                _ if word.starts_with("/v1") && !word.contains(ANYTHING) => is_route(&cluster, word),
                _ if FOLDERS.iter().any(|folder| word.starts_with(folder)) => {
                    word.contains("NAME") || root().join(word).exists()
                }
                _ => true,
            };
            if !known {
                missing.insert(word);
            }
        }
        assert!(
            missing.is_empty(),
            "{} names things that do not exist: {missing:?}",
            path.display()
        );
    }
}

#[test]
fn all_options_metrics_and_adrs_are_documented() {
    let cluster = Cluster::start(1);
    let operations = fs::read_to_string(root().join("docs/operations.md")).unwrap();
    let named: BTreeSet<&str> = code_words(&operations).into_iter().collect();
    let lacks = |there: BTreeSet<String>| {
        there
            .into_iter()
            .filter(|name| !named.contains(name.as_str()))
            .collect::<Vec<_>>()
    };
    assert_eq!(
        lacks(metrics(&cluster)),
        Vec::<String>::new(),
        "metrics missing from docs/operations.md"
    );
    assert_eq!(
        lacks(options(&["serve"])),
        Vec::<String>::new(),
        "options missing from docs/operations.md"
    );
    let index = fs::read_to_string(root().join("docs/adr/README.md")).unwrap();
    for adr in files(root().join("docs/adr"), &[".md"]) {
        let name = adr.file_name().unwrap().to_str().unwrap().to_owned();
        assert!(
            name == "README.md" || index.contains(&format!("({name})")),
            "docs/adr/README.md lacks {name}"
        );
    }
}

/// Words in `code` that start with one of these are paths of files.
const FOLDERS: [&str; 11] = [
    "bin/",
    "clients/",
    "crates/",
    "tools/",
    "docs/",
    "scripts/",
    "tests/",
    "xtask/",
    "fuzz/",
    "packaging/",
    ".ci/",
];

/// The commands whose options the documents may name. `config check` has the same options as `serve`.
const COMMANDS: [&str; 31] = [
    "backup run",
    "backup status",
    "backup serve",
    "restore",
    "bucket set",
    "ring add",
    "account add",
    "cert cluster",
    "serve",
    "link add",
    "link promote",
    "link repair",
    "link switch",
    "get",
    "put",
    "delete",
    "list",
    "changes",
    "connect kafka",
    "status",
    "history",
    "ring",
    "ring remove",
    "ring recover",
    "lock",
    "ring set",
    "ring grow",
    "ring advise",
    "bench",
    "import",
    "export",
];

/// Options of cargo, Helm, systemctl and `tests/released`, and common to all programs, that the documents may name.
const OTHER_OPTIONS: [&str; 7] = [
    "--changed",
    "--help",
    "--now",
    "--test",
    "--workspace",
    "--force-conflicts",
    "--no-hooks",
];

/// The files that declare the options of the other tools in this repository.
const TOOLS: [&str; 4] = [
    "tools/harness/src/bin/annulus-compare/main.rs",
    "tools/sim/src/main.rs",
    "tools/harness/src/bin/annulus-faults/arguments.rs",
    "xtask/src/main.rs",
];

/// The options that a source file declares: the fields under `#[arg(long …)]`.
fn declared_options(source: &str) -> BTreeSet<String> {
    let text = fs::read_to_string(root().join(source)).unwrap();
    let mut options = BTreeSet::new();
    let mut is_option = false;
    for line in text.lines().map(str::trim) {
        if line.starts_with("#[arg(") {
            is_option = line.contains("long");
        } else if let Some((field, _)) = line.split_once(':').filter(|_| is_option && !line.starts_with("//")) {
            let field = field.rsplit(' ').next().unwrap_or(field);
            options.insert(format!("--{}", field.replace('_', "-")));
            is_option = false;
        }
    }
    options
}

/// The options that a script lists in its usage, each on a line of its own.
fn script_options(script: &str) -> BTreeSet<String> {
    let text = fs::read_to_string(root().join(script)).unwrap();
    let listed = text.lines().filter(|line| line.starts_with("     --"));
    let options = listed.filter_map(|line| line.split_whitespace().next());
    options.map(str::to_owned).collect()
}

fn metrics(cluster: &Cluster) -> BTreeSet<String> {
    let text = cluster.get(0, "/metrics").text();
    let types = text.lines().filter_map(|line| line.strip_prefix("# TYPE "));
    types
        .filter_map(|line| line.split(' ').next())
        .map(str::to_owned)
        .collect()
}

/// Those that `annulus backup run` serves.
fn metrics_of_backups() -> BTreeSet<String> {
    let source = fs::read_to_string(root().join("crates/commands/src/backup/run.rs")).unwrap();
    source
        .split('"')
        .filter(|text| text.starts_with("backup_"))
        .map(|name| format!("annulus_{name}"))
        .collect()
}

/// The long options in the help of these commands.
fn options(commands: &[&str]) -> BTreeSet<String> {
    let help = |command: &&str| {
        let arguments: Vec<&str> = command.split(' ').chain(["--help"]).collect();
        String::from_utf8(run(&arguments).stdout).unwrap()
    };
    let text: String = commands.iter().map(help).collect();
    let lines = text.lines().map(str::trim_start).filter(|line| line.starts_with('-'));
    let words = lines
        .flat_map(|line| line.split([' ', ',', '[']).take(3))
        .filter(|word| word.starts_with("--") && *word != "--help");
    words.map(str::to_owned).collect()
}

/// Whether the node has a route for this path. `{…}` stands for any name.
fn is_route(cluster: &Cluster, path: &str) -> bool {
    let path: String = path
        .split('{')
        .map(|part| {
            part.split_once('}')
                .map_or(part.to_owned(), |(_, rest)| format!("b{rest}"))
        })
        .collect();
    !cluster.get(0, &path).text().contains("no-such-route")
}

/// A command in a document, and the output that is shown for it.
#[derive(Debug)]
struct Step {
    command: String,
    shown: Vec<String>,
}

/// Reads the steps from the `console` blocks. `$ ` starts a command, `> ` continues it, and the rest is output.
fn steps(readme: &str) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    let mut inside = false;
    for line in readme.lines() {
        match (inside, line.split_at_checked(2)) {
            (_, Some(("``", _))) => inside = line == "```console",
            (false, _) => {}
            (true, Some(("$ ", command))) => steps.push(Step {
                command: command.to_owned(),
                shown: Vec::new(),
            }),
            (true, Some(("> ", more))) => steps.last_mut().unwrap().command.push_str(&format!("\n{more}")),
            (true, _) => steps
                .last_mut()
                .expect("a block begins with a command")
                .shown
                .push(line.to_owned()),
        }
    }
    steps
}

/// A shell that runs the commands of a document, and its cluster.
struct Tour {
    cluster: Cluster,
    /// Further clusters, by their numbers.
    others: BTreeMap<usize, Cluster>,
    down: BTreeSet<usize>,
    is_down: bool,
    shell: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

impl Tour {
    fn begin(cluster: Cluster) -> Tour {
        let mut shell = Command::new("bash")
            .args(["--noprofile", "--norc"])
            .current_dir(root())
            .env("TMPDIR", cluster.path())
            .env("no_proxy", "*")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let (input, output) = (
            shell.stdin.take().unwrap(),
            BufReader::new(shell.stdout.take().unwrap()),
        );
        let mut tour = Tour {
            cluster,
            others: BTreeMap::new(),
            down: BTreeSet::new(),
            is_down: false,
            shell,
            input,
            output,
        };
        let version = tour.run("exec 2>&1; curl --version || true");
        assert!(version.starts_with("curl "), "this test needs curl: {version}");

        // Without a terminal, hide the progress bar, and limit the time because nobody can interrupt a transfer.
        tour.run("curl() { command curl --silent --show-error --max-time 60 \"$@\"; }");
        tour
    }

    /// Runs one command of a document. It replaces the documented addresses by the real ones, and the other way in the output.
    fn take(&mut self, command: &str) -> String {
        if let Some(arguments) = command.strip_prefix("scripts/cluster ") {
            self.change(arguments);
            return String::new();
        }
        let mut here = command.replace(
            "$PWD/target/debug",
            Path::new(BINARY).parent().unwrap().to_str().unwrap(),
        );
        here = here.replace(".cluster/certs", self.cluster.path().join("certs").to_str().unwrap());
        let addresses = self.addresses();
        let here = addresses
            .iter()
            .fold(here, |text, (documented, real)| text.replace(documented, real));
        let output = self.run(&here);
        addresses
            .iter()
            .fold(output, |text, (documented, real)| text.replace(real, documented))
    }

    /// The address of each node in the documents, and its real one.
    fn addresses(&self) -> Vec<(String, String)> {
        let clusters = self.others.iter().chain([(&1, &self.cluster)]);
        let nodes = clusters
            .flat_map(|(number, cluster)| (0..cluster.count().min(NODES)).map(move |node| (number, cluster, node)));
        nodes
            .map(|(number, cluster, node)| {
                (
                    format!("127.0.0.1:8{number}0{}", node + 1),
                    cluster.http(node).to_owned(),
                )
            })
            .collect()
    }

    /// Does what the commands of `scripts/cluster` do, with the cluster of this test.
    fn change(&mut self, arguments: &str) {
        match arguments.split_once(' ') {
            None if arguments == "add" => {
                let node = self.cluster.join();
                let name = format!("n{}", node + 1);
                let added = run(&["ring", "add", &name, "--yes", "--wait", "--url", &self.cluster.urls()]);
                assert!(added.status.success(), "{}", String::from_utf8_lossy(&added.stderr));
            }
            None if arguments == "up" => {
                self.is_down = false;
                for node in std::mem::take(&mut self.down) {
                    self.cluster.restart(node);
                }
            }
            None if arguments == "down" => {
                self.is_down = true;
                let nodes = self.cluster.count();
                for node in (0..nodes).filter(|node| !self.down.contains(node)) {
                    self.cluster.signal(node, "TERM");
                    assert_eq!(self.cluster.await_exit(node), Some(0));
                }
                self.down = (0..nodes).collect();
            }
            None if arguments == "upgrade" => {
                for node in 0..self.cluster.count() {
                    self.cluster.signal(node, "TERM");
                    assert_eq!(self.cluster.await_exit(node), Some(0));
                    self.cluster.restart(node);
                }
            }
            Some(("--cluster", rest)) => match rest.split(' ').collect::<Vec<_>>()[..] {
                [number, "up", nodes] => {
                    _ = self
                        .others
                        .insert(number.parse().unwrap(), Cluster::start(nodes.parse().unwrap()))
                }
                [number, "down"] => {
                    let cluster = self.others.get_mut(&number.parse().unwrap()).unwrap();
                    (0..cluster.count()).for_each(|node| cluster.kill(node));
                }
                _ => panic!("this test does not support scripts/cluster {arguments}"),
            },
            // The tour has begun with it.
            Some(("up", "--secure")) => {}
            Some(("kill", number)) => {
                let node = number.parse::<usize>().unwrap() - 1;
                self.cluster.kill(node);
                self.down.insert(node);
            }
            _ => panic!("this test does not support scripts/cluster {arguments}"),
        }
    }

    /// Runs a command in the shell and returns its output. The test fails if the exit status is not 0.
    fn run(&mut self, command: &str) -> String {
        const END: &str = "--- the command has ended, status";
        writeln!(self.input, "{{ {command}\n}} </dev/null\nprintf '\\n{END} %s\\n' $?").unwrap();
        let mut said = String::new();
        loop {
            let mut line = String::new();
            assert!(
                self.output.read_line(&mut line).unwrap() > 0,
                "the shell has ended at: {command}\n{said}"
            );
            match line.strip_prefix(END) {
                Some(status) => {
                    assert_eq!(status.trim(), "0", "{command}\n{said}");
                    return said;
                }
                None => said.push_str(&line),
            }
        }
    }
}

impl Drop for Tour {
    fn drop(&mut self) {
        // A document that fails must leave none of its jobs behind. The shell may have ended.
        let _ = writeln!(self.input, "kill $(jobs -p); exit");
        let _ = self.shell.wait();
    }
}

/// Compares the output with what is shown, and ignores blank lines. `…` in a line matches any text, and alone any lines.
fn matches(shown: &[String], output: &str) -> Result<(), String> {
    let mut lines = output
        .lines()
        .map(|line| line.trim_end_matches('\r'))
        .filter(|line| !line.is_empty());
    let mut skip = false;
    for shown in shown.iter().filter(|shown| !shown.is_empty()) {
        if shown.chars().eq([ANYTHING]) {
            skip = true;
            continue;
        }
        let found = if skip {
            lines.any(|line| line_matches(shown, line))
        } else {
            lines.next().is_some_and(|line| line_matches(shown, line))
        };
        if !found {
            return Err(shown.clone());
        }
        skip = false;
    }
    match lines.next() {
        Some(more) if !skip => Err(format!("(the end) before {more:?}")),
        _ => Ok(()),
    }
}

fn line_matches(shown: &str, line: &str) -> bool {
    let mut parts = shown.split(ANYTHING);
    let Some(mut rest) = line.strip_prefix(parts.next().unwrap_or_default()) else {
        return false;
    };
    let parts: Vec<&str> = parts.collect();
    let Some((last, middle)) = parts.split_last() else {
        return rest.is_empty();
    };
    for part in middle {
        let Some(at) = rest.find(part) else { return false };
        rest = &rest[at + part.len()..];
    }
    rest.ends_with(last)
}

#[test]
fn different_output_is_detected() {
    let shown = |text: &str| text.lines().map(str::to_owned).collect::<Vec<_>>();
    assert_eq!(matches(&shown("a\n…\nd: …e"), "a\r\nb\n\nc\nd: 1 e\n"), Ok(()));
    assert_eq!(matches(&shown("a…c"), "abcabc"), Ok(()));
    assert_eq!(matches(&shown("…"), ""), Ok(()));
    for (wanted, output) in [
        ("a", "b"),
        ("a", ""),
        ("a", "a\nb"),
        ("…\nz", "a"),
        ("", "a"),
        ("a…", "ba"),
        ("…a…b", "b a"),
    ] {
        assert!(matches(&shown(wanted), output).is_err(), "{wanted:?} {output:?}");
    }
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// The files below a folder whose names have one of these endings.
fn files(folder: PathBuf, ends: &'static [&'static str]) -> impl Iterator<Item = PathBuf> {
    let all = walkdir::WalkDir::new(folder)
        .into_iter()
        .flatten()
        .filter(|entry| entry.file_type().is_file());
    all.map(walkdir::DirEntry::into_path)
        .filter(|path| ends.iter().any(|end| path.to_string_lossy().ends_with(end)))
}

/// All Markdown files at the top and in `docs/`, with their text.
fn documents() -> Vec<(PathBuf, String)> {
    let top = fs::read_dir(root()).unwrap().flatten().map(|entry| entry.path());
    let top = top.filter(|path| path.extension().is_some_and(|extension| extension == "md"));
    let all = top.chain(files(root().join("docs"), &[".md"]));
    all.map(|path| (path.clone(), fs::read_to_string(path).unwrap()))
        .collect()
}

/// The targets of relative Markdown links.
fn links(text: &str) -> impl Iterator<Item = &str> {
    let targets = text
        .split("](")
        .skip(1)
        .filter_map(|rest| rest.split_once(')').map(|(target, _)| target));
    targets.filter(|target| !target.contains("://") && !target.starts_with("mailto:"))
}

/// The anchors that GitHub generates for the headings of a document.
fn headings(text: &str) -> BTreeSet<String> {
    let titles = text
        .lines()
        .filter(|line| line.starts_with('#'))
        .map(|line| line.trim_start_matches(['#', ' ']));
    let kept = |letter: &char| letter.is_alphanumeric() || [' ', '-', '_'].contains(letter);
    titles
        .map(|title| {
            title
                .to_lowercase()
                .chars()
                .filter(kept)
                .collect::<String>()
                .replace(' ', "-")
        })
        .collect()
}

/// The words in inline `code`, except for those in cargo command lines.
fn code_words(text: &str) -> Vec<&str> {
    let lines = text.split("```").step_by(2).flat_map(str::lines);
    let spans = lines.flat_map(|line| line.split('`').skip(1).step_by(2));
    let words = spans
        .filter(|span| !span.starts_with("cargo "))
        .flat_map(|span| span.split([' ', ',']));
    words.filter(|word| !word.is_empty()).collect()
}
