//! Builds ahead of time what later checks need, with processor time that the present check leaves unused.

use std::path::Path;
use std::process::{Child, Command, Stdio};

/// Builds that run in the background. Dropping this ends them.
pub(crate) struct Builds(Vec<Child>);

impl Builds {
    /// Failures are ignored. The check that needs a build runs the same command again, and reports them.
    pub(crate) fn start(root: &Path, commands: impl Iterator<Item = Command>) -> Builds {
        let start = |command: Command| {
            let variables = command.get_envs().filter_map(|(name, value)| Some((name, value?)));
            let mut nice = Command::new("nice");
            nice.args(["-n", "19"])
                .arg(command.get_program())
                .args(command.get_args());
            nice.envs(variables)
                .current_dir(root)
                .stdout(Stdio::null())
                .stderr(Stdio::null());
            nice.spawn().ok()
        };
        Builds(commands.filter_map(start).collect())
    }
}

impl Drop for Builds {
    fn drop(&mut self) {
        for child in &mut self.0 {
            // It has usually ended long ago.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}
