//! Checks that the clients which openapi-generator makes work with a real node, by following their guide.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs, io, thread};

use crate::clients::Node;
use crate::{openapi, programs, python};

const GUIDE: &str = "docs/other-languages.md";
/// The node in the guide's programs.
const GUIDE_ADDRESS: &str = "127.0.0.1:8101";
const GENERATOR: &str = "openapi-generator-cli==7.29.0";
const GO: &str = "go-nocgo=1.26.3";

/// Everything runs only once, so optimising would cost more than it saves.
const ENVIRONMENT: [(&str, &str); 3] = [
    ("JAVA_OPTS", "-XX:TieredStopAtLevel=1"),
    ("GOFLAGS", "'-gcflags=all=-N -l -dwarf=false'"),
    // The client must need no other modules.
    ("GOPROXY", "off"),
];

struct Language {
    /// Its section in the guide.
    heading: &'static str,
    /// The extension of its files, and the name of its code blocks.
    extension: &'static str,
    /// The command that runs a file.
    run: &'static str,
}

const LANGUAGES: [Language; 2] = [
    Language {
        heading: "Go",
        extension: "go",
        run: "go run",
    },
    Language {
        heading: "PHP",
        extension: "php",
        run: "php",
    },
];

pub(crate) fn check(root: &Path) -> Result<(), String> {
    let annulus = programs::build(root)?.join("annulus");
    let guide = fs::read_to_string(root.join(GUIDE)).map_err(|error| format!("cannot read {GUIDE}: {error}"))?;
    if !guide.contains(GENERATOR) {
        return Err(format!(
            "{GUIDE} must install {GENERATOR}, because that is what is checked"
        ));
    }
    let path = install(root)?;
    let node = Node::start(&annulus)?;
    let guide = guide.replace(GUIDE_ADDRESS, &node.address);
    thread::scope(|scope| {
        let checks = LANGUAGES
            .each_ref()
            .map(|language| scope.spawn(|| language.check(root, &guide, &path, &node.address)));
        checks
            .into_iter()
            .try_for_each(|check| check.join().map_err(|_| "the check of a language panicked")?)
    })
}

impl Language {
    /// Runs the commands of its section in an empty folder, and then its program in `clients/generated`.
    fn check(&self, root: &Path, guide: &str, path: &OsString, address: &str) -> Result<(), String> {
        let Language {
            heading,
            extension,
            run,
        } = self;
        let commands = code(guide, heading, "sh")?;
        let example = code(guide, heading, extension)?;
        let program = format!("check.{extension}");
        let folder = root.join("target/generated").join(extension);
        let prepare = || -> io::Result<()> {
            if folder.exists() {
                fs::remove_dir_all(&folder)?;
            }
            fs::create_dir_all(&folder)?;
            fs::copy(root.join(openapi::FILE), folder.join("openapi.json"))?;
            fs::copy(root.join("clients/generated").join(&program), folder.join(&program))?;
            fs::write(folder.join(format!("main.{extension}")), example)
        };
        prepare().map_err(|error| format!("cannot prepare {}: {error}", folder.display()))?;
        // The generator names each of its files, so the output is shown only after a failure.
        let script = format!("exec 2>&1\n{commands}{run} {program} http://{address}");
        let mut shell = Command::new("sh");
        shell.args(["-exc", &script]).envs(ENVIRONMENT).env("PATH", path);
        let output = shell.current_dir(&folder).output();
        let output = output.map_err(|error| format!("cannot run sh: {error}"))?;
        if output.status.success() {
            println!("generated: the {heading} client works");
            return Ok(());
        }
        eprintln!("{}", String::from_utf8_lossy(&output.stdout));
        Err(format!("the {heading} client in {} does not work", folder.display()))
    }
}

/// Joins the code blocks of one kind in a section of the guide.
fn code(guide: &str, heading: &str, kind: &str) -> Result<String, String> {
    let mut sections = guide.split("\n## ");
    let section = sections.find(|section| section.lines().next() == Some(heading));
    let blocks = section.unwrap_or_default().split("```").skip(1).step_by(2);
    let code: String = blocks
        .filter_map(|block| block.strip_prefix(kind)?.strip_prefix('\n'))
        .collect();
    if code.is_empty() {
        return Err(format!("{GUIDE} has no `{kind}` block in a section {heading}"));
    }
    Ok(code)
}

/// Installs the generator and Go, and returns a `PATH` that has them.
fn install(root: &Path) -> Result<OsString, String> {
    let mut folders = vec![python::install(root, "generated", &[GENERATOR])?];
    folders.extend(go(root)?);
    folders.extend(env::split_paths(&env::var_os("PATH").unwrap_or_default()));
    env::join_paths(folders).map_err(|error| error.to_string())
}

/// If this machine has no Go, conda-forge's is installed into `target/go`. Returns the folder of that one.
fn go(root: &Path) -> Result<Option<PathBuf>, String> {
    if Command::new("go").arg("version").output().is_ok() {
        return Ok(None);
    }
    let prefix = root.join("target/go");
    if !prefix.join("bin/go").exists() {
        let mut install = Command::new("micromamba");
        install.args(["create", "--quiet", "--yes", "--channel", "conda-forge", GO, "--prefix"]);
        crate::run(install.arg(&prefix))
            .map_err(|why| format!("this check needs Go, or micromamba to install it: {why}"))?;
    }
    Ok(Some(prefix.join("bin")))
}
