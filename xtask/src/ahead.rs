//! Runs commands ahead of time, with the processor time that the present check leaves unused.

use std::io::{self, PipeReader};
use std::path::Path;
use std::process::{Child, Command};

/// A command that runs in the background. It pauses if its output fills the pipe before [`Ahead::finish`]. Dropping this ends it, but not its children.
pub(crate) struct Ahead {
    shown: String,
    process: Child,
    output: PipeReader,
}

impl Ahead {
    pub(crate) fn start(root: &Path, command: &Command) -> Result<Ahead, String> {
        let shown = format!("{command:?}");
        let failed = |error| format!("cannot run {shown}: {error}");
        let (output, writer) = io::pipe().map_err(failed)?;
        let variables = command.get_envs().filter_map(|(name, value)| Some((name, value?)));
        let mut nice = Command::new("nice");
        nice.args(["-n", "19"])
            .arg(command.get_program())
            .args(command.get_args())
            .envs(variables)
            .current_dir(root)
            .stdout(writer.try_clone().map_err(failed)?)
            .stderr(writer);
        let process = nice.spawn().map_err(failed)?;
        Ok(Ahead { shown, process, output })
    }

    /// Waits for the command, and prints its output.
    pub(crate) fn finish(mut self) -> Result<(), String> {
        let shown = &self.shown;
        println!("+ {shown}");
        let failed = |error| format!("cannot run {shown}: {error}");
        io::copy(&mut self.output, &mut io::stdout()).map_err(failed)?;
        let status = self.process.wait().map_err(failed)?;
        if status.success() {
            Ok(())
        } else {
            Err(format!("{shown} failed: {status}"))
        }
    }
}

impl Drop for Ahead {
    fn drop(&mut self) {
        // It has ended, unless another check has failed.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
